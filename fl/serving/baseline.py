"""The local-only baseline for a table: the better of a linear model and gradient boosting at the site alone.

The choice is made by cross-validation on the training rows, so the test rows give an unbiased comparison.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.util import find_spec
from math import sqrt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import Inputs, LabelledData, as_float
from bflnode.fl.models import forest
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.scoring.comparison import BaselineName, Comparison, Outputs, Scored, compare_scored, with_best_alone
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.scoring.evaluation import sample_losses
from bflnode.fl.scoring.verdict import Measured
from bflnode.fl.sums.class_means import blend
from bflnode.fl.sums.newton.local import local_only
from bflnode.fl.sums.scoring import BLOCK_ROWS, linear_outputs
from bflnode.fl.support.threads import single_threaded_openmp
from bflnode.fl.tensors.weights import Tensors, parse, read_table, serialize

from .baseline_trees import storable_settings, tree_tensors

MIN_UNITS = 200
"""The fewest rows or persons for boosting in tasks from before edition 8, and for advice that rests on boosting."""

SMALL_SITE_UNITS = 60
"""The same in later tasks. A split needs 20 rows on each side, and a fold trains on three quarters of the rows."""

FOLDS, VALIDATION_ROWS = 4, 1_000
"""Folds of the cross-validation. Further folds are skipped once so many rows have been validated."""

ITERATIONS = (20, 40, 80, 160, 320)
"""The numbers of boosting iterations that are tried, until the validation loss stops falling."""

MAX_CELLS = 10_000_000
"""Rows times inputs times trees per iteration. A larger table is sampled."""

ROW_COST = 20
"""The work for a row's gradient and its path through a tree, in inputs."""

Fitter = Callable[[LabelledData], ModelFunction]
Fold = tuple[LabelledData, LabelledData]
"""Training rows and validation rows."""


@dataclass(frozen=True, slots=True)
class ScoredBaseline:
    """A `Baseline` on a site's test rows, which is the same in every round."""

    linear: Scored
    boosting: Scored | None
    note: str

    def compare(self, test: LabelledData, shared: Scored, tuned: Scored | None, *, judged: str = "") -> Comparison:
        """Compare the global and the fine-tuned model with it; `judged` is as in `compare_scored`."""
        linear = compare_scored(test, shared, tuned, self.linear, judged=judged)
        if self.boosting is None:
            return with_best_alone(linear, linear, "linear", self.note)
        boosted = compare_scored(test, shared, tuned, self.boosting, judged=judged)
        return with_best_alone(linear, boosted, "boosting", self.note)


@dataclass(frozen=True, slots=True)
class Baseline:
    """A site's local-only models.

    Attributes:
        linear: ridge logistic or linear regression.
        boosting: None unless it had the lower validation loss.
        note: why boosting was not tried, or saw only a sample of the rows; otherwise empty.
        weights: the better model's canonical weights; see `baseline_network`.
        losses: the better model's loss on each validation row; None if there was no choice to validate.
    """

    linear: ModelFunction
    boosting: ModelFunction | None = None
    note: str = ""
    weights: bytes = field(default=b"", repr=False)
    losses: NDArray[np.float64] | None = field(default=None, repr=False, compare=False)

    @property
    def name(self) -> BaselineName:
        """The better model."""
        return "linear" if self.boosting is None else "boosting"

    def compare(self, test: LabelledData, shared: Outputs, tuned: Outputs | None, *, judged: str = "") -> Comparison:
        """Compare the outputs of the global and the fine-tuned model with this baseline."""
        personalised = None if tuned is None else Scored.of(tuned, test)
        return self.scored(test).compare(test, Scored.of(shared, test), personalised, judged=judged)

    def scored(self, test: LabelledData) -> ScoredBaseline:
        """Its results on the test rows."""
        boosting = None if self.boosting is None else Scored.of(self.boosting(test.inputs), test)
        return ScoredBaseline(Scored.of(self.linear(test.inputs), test), boosting, self.note)


def fit_baseline(
    train: LabelledData, *, is_blended: bool = False, boosts_small_sites: bool = False, known: bytes = b""
) -> Baseline:
    """The baseline for a site's training rows; the same in every call.

    With `is_blended` the rows are embeddings, and the baseline is the site's blend without the global head.
    With `boosts_small_sites`, boosting is tried from `SMALL_SITE_UNITS` on.
    `known` are the `weights` of an earlier call with these rows. They replace the cross-validation and the boosting,
    so the result has no `losses`.
    """
    tensors = blend.local_only(train) if is_blended else local_only(train)
    linear = Baseline(partial(linear_outputs, tensors), weights=serialize(tensors))
    if is_blended:
        return linear
    if obstacle := boosting_obstacle(train, SMALL_SITE_UNITS if boosts_small_sites else MIN_UNITS):
        return replace(linear, note=f"boosting was not tried, because {obstacle}")
    sample = sampled(train, MAX_CELLS)
    note = f"boosting used {len(sample):,} of {len(train):,} training rows" if len(sample) < len(train) else ""
    if known == linear.weights:
        return replace(linear, note=note)
    if known and _forest_shape(known) is not None:
        return Baseline(linear.linear, partial(forest.forest_outputs, parse(known, read_table(known))), note, known)
    folds = validation_folds(sample)
    iterations, losses = tuned_boosting(folds)
    linear_losses = validation_losses(fit_linear, folds)
    if losses.mean() >= linear_losses.mean() or (trees := _Boosting(sample).stored(iterations)) is None:
        return replace(linear, note=note, losses=linear_losses)
    return Baseline(linear.linear, partial(forest.forest_outputs, trees), note, serialize(trees), losses=losses)


def on_all_rows(
    baseline: Baseline, train: LabelledData, fit_federated: Fitter, tested: tuple[Measured, Measured]
) -> tuple[Measured, Measured]:
    """The federated model and the baseline on the test rows and the validation rows, which are several times as many.

    Args:
        baseline: fitted to `train`, without blending.
        train: the site's training rows.
        fit_federated: personalises the global model on a fold's training rows.
        tested: the federated model and the baseline on the test rows.
    """
    folds = validation_folds(sampled(train, MAX_CELLS))
    alone = validation_losses(fit_linear, folds) if baseline.losses is None else baseline.losses
    units = _validation_units(folds)

    def extended(test: Measured, validated: NDArray[np.float64]) -> Measured:
        assert test.losses is not None, "built-in models have losses"
        losses = np.concatenate([test.losses, validated])
        loss = float(losses.mean())
        metrics = {"loss": loss} if train.targets is None else {"rmse": sqrt(loss), "loss": loss}
        persons = None if units is None or test.units is None else np.concatenate([test.units, units])
        labels = test.binary_labels
        if labels is not None:
            labels = np.concatenate([labels, *(held.labels for _, held in folds)])
        return Measured(metrics, len(losses), losses, units=persons, binary_labels=labels)

    return extended(tested[0], validation_losses(fit_federated, folds)), extended(tested[1], alone)


def baseline_network(task: Architecture, weights: bytes) -> Architecture:
    """The `linear` or `trees` architecture of a fitted baseline's weights, for a task with any architecture."""
    sizes = f"{'x'.join(map(str, task.input_shape))}/{task.classes}"
    if (shape := _forest_shape(weights)) is None:
        return architecture(f"linear/{sizes}")
    trees, nodes = shape
    return architecture(f"{forest.TREES}/{sizes}/{trees}x{nodes.bit_length()}")


def _forest_shape(weights: bytes) -> tuple[int, ...] | None:
    """The numbers of trees and of nodes per tree; None for another kind of model."""
    return next((spec.shape for spec in read_table(weights).tensors if spec.name == "splits.column"), None)


def fit_linear(train: LabelledData) -> ModelFunction:
    """The linear local-only model."""
    return partial(linear_outputs, local_only(train))


def boosting_obstacle(train: LabelledData, min_units: int = MIN_UNITS) -> str:
    """Why boosting cannot be validated on these rows; empty if it can."""
    if _units(train).max() + 1 < min_units:
        return f"the site has fewer than {min_units} training {'rows' if train.units is None else 'persons'}"
    if train.classes > forest.MAX_CLASSES:
        return f"the task has more than {forest.MAX_CLASSES} classes"
    return "" if find_spec("sklearn") else "scikit-learn is not installed"


def sampled(data: LabelledData, cells: int) -> LabelledData:
    """Random rows, as many as boosting handles with this much work."""
    trees = data.classes if data.classes > 2 else 1
    most = max(MIN_UNITS, cells // (trees * (data.inputs[0].size + ROW_COST)))
    if len(data) <= most:
        return data
    return data.take(np.sort(np.random.default_rng(0).choice(len(data), most, replace=False)))


def validation_folds(data: LabelledData) -> list[Fold]:
    """Random folds that keep each person's rows together."""
    units = _units(data)
    assigned = (np.random.default_rng(0).permutation(units.max() + 1) % FOLDS)[units]
    folds: list[Fold] = []
    for number in range(FOLDS):
        is_held = assigned == number
        if 0 < is_held.sum() < len(data) and sum(len(held) for _, held in folds) < VALIDATION_ROWS:
            folds.append((data.take(np.flatnonzero(~is_held)), data.take(np.flatnonzero(is_held))))
    return folds or [(data, data)]  # a sample that holds only one person


def validation_losses(fit: Fitter, folds: Sequence[Fold]) -> NDArray[np.float64]:
    """The loss of each validation row."""
    return np.concatenate([sample_losses(fit(train)(held.inputs), held) for train, held in folds])


def tuned_boosting(folds: Sequence[Fold]) -> tuple[int, NDArray[np.float64]]:
    """The best number of iterations, and the loss of each validation row with it."""
    models, best = [(_Boosting(train), held) for train, held in folds], (0, np.array([np.inf]))
    for iterations in ITERATIONS:
        losses = np.concatenate([sample_losses(model.grow(iterations)(held.inputs), held) for model, held in models])
        if not losses.mean() < best[1].mean():
            break
        best = iterations, losses
    return best


def _validation_units(folds: Sequence[Fold]) -> NDArray[Any] | None:
    """The person of each validation row, if persons have several rows."""
    units = [held.units for _, held in folds if held.units is not None]
    return np.concatenate(units) if units else None


def _units(data: LabelledData) -> NDArray[np.intp]:
    return np.arange(len(data)) if data.units is None else np.unique(data.units, return_inverse=True)[1]


class _Boosting:
    """scikit-learn's histogram gradient boosting, for rows that may lack classes or have constant inputs."""

    def __init__(self, train: LabelledData) -> None:
        from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor

        rows = as_float(train.inputs).reshape(len(train), -1)
        self._varies = rows.min(axis=0) < rows.max(axis=0)
        self._rows, self._classes = rows[:, self._varies], train.classes
        self._outcomes = train.labels if train.targets is None else train.targets.astype(np.float64)
        self._centre, self._scale = float(self._outcomes.mean()), float(self._outcomes.std())
        self._model: Any = None
        if self._varies.any() and self._scale > 0:
            kind = HistGradientBoostingRegressor if train.classes == 1 else HistGradientBoostingClassifier
            self._model = kind(
                l2_regularization=10, max_features=0.5, early_stopping=False, warm_start=True, random_state=0
            )

    def grow(self, iterations: int) -> ModelFunction:
        """Continue up to this number of iterations, within the limits of a `trees` model."""
        if self._model is not None:
            settings = storable_settings(iterations, forest.score_count(self._classes))
            outcomes = (self._outcomes - self._centre) / self._scale if self._classes == 1 else self._outcomes
            with single_threaded_openmp("sklearn"):
                self._model.set_params(**settings).fit(self._rows, outcomes)
        return self._outputs

    def stored(self, iterations: int) -> Tensors | None:
        """Fit, and return the tensors of a `trees` model; None if there is nothing to learn."""
        if self._model is None:
            return None
        scores = forest.score_count(self._classes)
        self.grow(iterations)
        weight, bias = np.zeros((self._classes, scores), np.float32), np.zeros(self._classes, np.float32)
        if self._classes == 1:
            weight[:], bias[:] = self._scale, self._centre
        else:
            present = self._model.classes_
            scored = present if len(present) > 2 else present[1:]
            weight[scored, np.arange(len(scored))] = 1
            bias[:] = np.log(0.5 / len(self._outcomes))  # about half a row for a class that the training rows lack
            bias[present] = 0
        trees = tree_tensors(self._model, self._varies, self._classes)
        return trees | {"decision.weight": weight, "decision.bias": bias}

    def _outputs(self, inputs: Inputs) -> Outputs:
        outputs = np.zeros((len(inputs), self._classes))
        with single_threaded_openmp("sklearn"):
            for start in range(0, len(inputs), BLOCK_ROWS):
                block = as_float(inputs[start : start + BLOCK_ROWS])
                self._predict(block.reshape(len(block), -1)[:, self._varies], outputs[start : start + BLOCK_ROWS])
        if self._classes == 1:
            return self._centre + self._scale * outputs
        # Half a row for each class keeps the loss finite for a class that the training rows lack.
        count = len(self._outcomes)
        return np.log((count * outputs + 0.5) / (count + self._classes / 2))

    def _predict(self, rows: NDArray[np.float32], outputs: Outputs) -> None:
        if self._classes == 1:
            outputs[:, 0] = 0.0 if self._model is None else self._model.predict(rows)
        elif self._model is None:
            outputs[:] = np.bincount(self._outcomes.astype(np.int64), minlength=self._classes) / len(self._outcomes)
        else:
            outputs[:, self._model.classes_] = self._model.predict_proba(rows)
