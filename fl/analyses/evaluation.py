"""A finished model's pooled metrics on the sites' test data: counts, then losses, then binned scores for the AUC."""

import math
from statistics import NormalDist
from typing import ClassVar

import numpy as np

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.models.task_model import task_model
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS, log_probabilities
from bflnode.fl.sums.engine import UnsupportedTaskError
from bflnode.fl.sums.linalg import dot
from bflnode.fl.sums.ring import Vector
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors, serialize

from .cells import mean_and_deviation, merged_ends, power_sums, run_totals
from .layout import Layout, Parts, Sums, as_counts
from .limits import MIN_CELL, ROWS_PER_BIN
from .rows import standardised
from .state import AnalysisError, State, Status

MAX_SCORE_BINS = 64
"""Per class. Pairs within one bin count as ties, which typically changes the AUC in its third decimal."""

CALIBRATION_GROUPS = 10
"""Deciles of risk, where the counts allow them."""

MIN_ROWS = 2 * ROWS_PER_BIN
"""Enough for two bins."""


class ModelEvaluation:
    """Metrics of a classifier, or of a model with a numeric target."""

    ROWS_NEEDED: ClassVar[str] = f"the test data needs {MIN_ROWS} persons: add data"

    def __init__(self, task: SumTask) -> None:
        model = task_model(task.architecture_id, task.manifest)
        if model.manifest.recipe is not None:
            raise UnsupportedTaskError(
                "evaluate cannot run a recipe's model: use `bflnode model evaluate` at each site"
            )
        if task.columns:
            raise UnsupportedTaskError("evaluate uses all inputs of the model: remove `columns`")
        self.task, self.network = task, model.network
        self.schema = Schema.from_bytes(task.schema) if task.schema else None
        self.numeric_target = self.schema.numeric_target if self.schema else None
        self.class_names = self.schema.class_names if self.schema else model.manifest.class_names
        if (model.classes == 1) != (self.numeric_target is not None) or len(self.class_names) not in (0, model.classes):
            raise UnsupportedTaskError(f"the model {model.id} does not fit the target: use the schema of its task")
        self._scored = [1] if model.classes == 2 else list(range(model.classes))

    def layout(self, rounds: int) -> Layout:
        """What is summed after this many rounds."""
        if rounds == 0:
            return {"rows": 1, "dropped": 1, "persons": 1, "class_persons": self.network.classes}
        if self.numeric_target is not None:
            return {"errors": 2, "absolute_errors": 1, "targets": 2}
        if rounds == 1:
            return {"log_loss": 1, "accuracy": 1} | {f"scores {label}": 2 for label in self._scored}
        return {f"{name} {label}": MAX_SCORE_BINS for label in self._scored for name in ("rows", "cases", "risks")}

    def counts(self, shard: Shard) -> Parts:
        """Test rows and persons. The thresholds apply to persons, who may have several rows."""
        test = self._test(shard)
        units = np.arange(len(test), dtype=np.uint64) if test.units is None else test.units
        by_class = [len(np.unique(units[test.labels == label])) for label in range(test.classes)]
        return {"rows": len(test), "persons": len(np.unique(units)), "class_persons": by_class}

    def check(self, state: State) -> None:
        """Apply the disclosure checks to the pooled counts; raises `AnalysisError`."""
        if state.number("persons") < MIN_ROWS:
            raise AnalysisError(Status.FEW_ROWS)
        if self.numeric_target is None and np.count_nonzero(state["class_persons"] >= MIN_CELL) < 2:
            raise AnalysisError(Status.RARE_OUTCOME)

    def statistic(self, state: State, model: Tensors, shard: Shard) -> Parts:
        """The site's errors, losses or binned scores."""
        test = self._test(shard)
        if not len(test):
            return {}
        outputs = self._outputs(model, test)
        if self.numeric_target is not None:
            assert test.targets is not None, "the dataset has the task's schema"
            targets = standardised(test.targets.astype(np.float64), self.numeric_target)
            errors = standardised(outputs[:, 0], self.numeric_target) - targets
            return {"errors": power_sums(errors), "absolute_errors": abs(errors).sum(), "targets": power_sums(targets)}
        logs = np.clip(log_probabilities(outputs), -MAX_SAMPLE_LOSS, -math.exp(-MAX_SAMPLE_LOSS))
        scores = {label: logs[:, label] - np.log(-np.expm1(logs[:, label])) for label in self._released(state)}
        if state.rounds == 1:
            return {
                "log_loss": -logs[np.arange(len(test)), test.labels].sum(),
                "accuracy": np.count_nonzero(outputs.argmax(axis=1) == test.labels),
                **{f"scores {label}": power_sums(values) for label, values in scores.items()},
            }
        parts: Parts = {}
        for label, values in scores.items():
            bins = np.searchsorted(_edges(state, label), values)
            parts |= {f"rows {label}": np.bincount(bins), f"cases {label}": np.bincount(bins, test.labels == label)}
            if self.network.classes == 2:
                parts[f"risks {label}"] = np.bincount(bins, np.exp(logs[:, label]))
        return parts

    def advance(self, state: State, sums: Sums, *, is_last: bool) -> State:
        """Keep the losses, or end with all metrics."""
        del is_last
        if state.rounds == 0:
            return state
        rows = state.number("rows")
        result: Parts = {"persons": state["persons"]}
        if self.numeric_target is not None:
            return state.ended(result | _error_metrics(sums, rows, self.numeric_target.scale))
        if state.rounds == 1:
            return state.updated(sums)
        areas = [_area(sums[f"cases {label}"], sums[f"rows {label}"]) for label in self._released(state)]
        result |= {name: state[name] / rows for name in ("log_loss", "accuracy")}
        result |= {"auc": math.fsum(area for area, _ in areas) / len(areas), "scored_classes": len(areas)}
        if self.network.classes == 2:
            counts, cases, risks = sums["rows 1"], sums["cases 1"], sums["risks 1"]
            ends = merged_ends(np.array([cases, counts - cases, counts * MIN_CELL * CALIBRATION_GROUPS / rows]))
            result |= {"calibration": [run_totals(values, ends) for values in (counts, cases, risks)]}
            result |= {"auc_se": areas[0][1], "events": math.fsum(cases)}
        return state.ended(result)

    def _released(self, state: State) -> list[int]:
        return [label for label in self._scored if state["class_persons"][label] >= MIN_CELL]

    def _test(self, shard: Shard) -> LabelledData:
        fits = (shard.input_shape, shard.classes) == (self.network.input_shape, self.network.classes)
        if not fits or self.task.schema not in (b"", shard.schema):
            raise DatasetError(f"the dataset does not fit the model {self.network.id}: add it again for this task")
        return held_out(shard)

    def _outputs(self, model: Tensors, test: LabelledData) -> Vector:
        if self.network.name in OUTPUTS:
            return OUTPUTS[self.network.name](model, test.inputs)
        from bflnode.fl.models.inference import logits, repeatable_torch

        with repeatable_torch(threads=1):
            return logits(self.network.load(serialize(model)), test.inputs)


def _edges(state: State, label: int) -> list[float]:
    """Bin edges for the log-odds: quantiles of a normal distribution with their pooled mean and deviation."""
    mean, deviation = mean_and_deviation(state[f"scores {label}"], state.number("rows"))
    bins = min(MAX_SCORE_BINS, int(state.number("persons")) // ROWS_PER_BIN)
    return [mean + deviation * NormalDist().inv_cdf(edge / bins) for edge in range(1, bins)]


def _area(cases: Vector, rows: Vector) -> tuple[float, float]:
    """The AUC of binned scores, and its standard error by DeLong et al. 1988."""
    controls = as_counts(rows - as_counts(cases))
    case_count, control_count = math.fsum(cases), math.fsum(controls)
    controls_below = (np.cumsum(controls) - controls / 2) / control_count
    cases_above = 1 - (np.cumsum(cases) - cases / 2) / case_count
    area = dot(cases, controls_below) / case_count
    variance = dot(cases, np.square(controls_below - area)) / (case_count * (case_count - 1))
    variance += dot(controls, np.square(cases_above - area)) / (control_count * (control_count - 1))
    return area, math.sqrt(variance)


def _error_metrics(sums: Sums, rows: float, scale: float) -> Parts:
    total, squares = sums["errors"]
    _, deviation = mean_and_deviation(sums["targets"], rows)
    return {
        "rmse": scale * np.sqrt(squares / rows),
        "mae": scale * sums["absolute_errors"] / rows,
        "mean_error": scale * total / rows,
        **({"r_squared": 1 - squares / (deviation * deviation * (rows - 1))} if deviation else {}),
    }
