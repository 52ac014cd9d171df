"""Compares an experiment's methods over seeds, for each alpha and attack. Only finished runs enter a mean.

A method with a diverged seed has no mean in that condition: the survivors alone would flatter it.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import sqrt
from typing import Any

from .file import Experiment, ExperimentError
from .outcomes import RunOutcome, read_outcomes
from .results import METRICS, RoundResult, Spread, read_rounds, spread
from .store import ExperimentFolder, attack_columns
from .usage_text import RunRecord, run_records

_STAGES = {"received": "on local test sets", "post": "after local training", "global": "on the global test set"}


@dataclass(frozen=True, slots=True)
class Measure:
    """A reported quantity. `style` formats it after multiplication by `scale`."""

    key: str
    label: str
    style: str
    scale: int = 1


ATTACKER_PAY = Measure("attacker_pay", "Attacker's pay relative to honest", ".2f")

NEVER_SELECTED = Measure("honest_clients_never_selected", "Honest clients never selected", ".1f")

INCENTIVE_MEASURES = (
    ATTACKER_PAY,
    Measure("attacker_rounds", "Rounds aggregated by attackers (%)", ".1f", 100),
    Measure("attacker_updates_left_out", "Attackers' updates left out (%)", ".1f", 100),
    Measure("honest_updates_left_out", "Honest updates left out (%)", ".1f", 100),
    Measure("honest_clients_left_out", "Honest clients ever left out", ".1f"),
    NEVER_SELECTED,
)
"""The keys are those of `RunOutcome.values`."""


@dataclass(frozen=True, slots=True)
class Condition:
    """The runs of one alpha and one attack.

    Attributes:
        scenario: the experiment's folder with only the runs of this attack.
        rounds: the completed rounds, including those of unfinished runs.
        outcomes: the begun runs.
        values: the final values of finished runs, by method and measure, then by seed.
    """

    scenario: ExperimentFolder
    alpha: float
    rounds: Sequence[RoundResult]
    outcomes: Sequence[RunOutcome]
    values: Mapping[tuple[str, str], Mapping[int, float]]

    @property
    def attackers(self) -> int:
        """The number of attackers."""
        if self.outcomes:
            return max(len(outcome.attackers) for outcome in self.outcomes)
        experiment = self.scenario.experiment
        return experiment.attack.attacker_count(experiment.clients) if experiment.attack else 0

    def diverged(self, method: str) -> int:
        """The number of seeds with which a method has diverged."""
        return sum(outcome.has_diverged for outcome in self.outcomes if outcome.plan.entry.title == method)

    @property
    def data_label(self) -> str:
        """The partition of the data, in words."""
        if self.scenario.experiment.has_sites:
            return "per-site data"
        if classes := self.scenario.experiment.data.classes_per_client:
            return f"{classes} {'class' if classes == 1 else 'classes'} per client"
        return f"alpha {self.alpha:g}" if self.alpha else "even (IID)"

    @property
    def label(self) -> str:
        """The partition, and the attack if the experiment has one."""
        experiment = self.scenario.experiment
        if experiment.attack is None:
            return self.data_label
        attack = f"{experiment.attack.name}, {self.attackers} attacker{'s' * (self.attackers != 1)}"
        return f"{self.data_label}, {attack if self.attackers else 'no attack'}"

    def summary(self, method: str, key: str) -> Spread | None:
        """A measure over the seeds that have it."""
        values = self.values.get((method, key))
        return spread(list(values.values())) if values else None

    def difference(self, method: str, reference: str, key: str) -> Spread | None:
        """The differences from the reference method, over the seeds for which both methods have the measure."""
        own, other = (self.values.get((title, key), {}) for title in (method, reference))
        differences = [value - other[seed] for seed, value in own.items() if seed in other]
        return spread(differences) if differences and method != reference else None


@dataclass(frozen=True, slots=True)
class Comparison:
    """All conditions of an experiment.

    Attributes:
        reference: the label of the method from which differences are taken.
        metrics: the three accuracies, or a recipe's metrics.
        records: the facts that the begun runs have recorded.
    """

    folder: ExperimentFolder
    reference: str
    conditions: Sequence[Condition]
    metrics: Sequence[Measure]
    records: Sequence[RunRecord]

    @property
    def methods(self) -> list[str]:
        """The labels of the methods."""
        return [entry.title for entry in self.folder.experiment.methods]

    @property
    def main_metrics(self) -> Sequence[Measure]:
        """The metrics of the model that a client receives; at most two, so that the summary fits a page."""
        if self.folder.experiment.model.has_head:  # clustering can lead in one accuracy, and trail in the other
            return [metric for metric in self.metrics if metric.key != "post"]
        received = [metric for metric in self.metrics if metric.key.partition("/")[0] == "received"]
        return (received or self.metrics)[:2]

    @property
    def outcomes(self) -> list[RunOutcome]:
        """All begun runs."""
        return [outcome for condition in self.conditions for outcome in condition.outcomes]


def compare(folder: ExperimentFolder, reference: str = "") -> Comparison:
    """Read an experiment's results. The default reference is its first method.

    Raises:
        ExperimentError: there is no such method, no round has ended, or a table is damaged.
    """
    experiment = folder.experiment
    titles = [entry.title for entry in experiment.methods]
    if reference and reference not in titles:
        raise ExperimentError(f"{folder.path} has no method {reference!r}: give --against one of {', '.join(titles)}")
    read = [(scenario, read_rounds(scenario), read_outcomes(scenario)) for scenario in folder.scenarios]
    results = [result for _, rounds, _ in read for result in rounds]
    if not results and not any(outcome.has_diverged for *_, outcomes in read for outcome in outcomes):
        raise ExperimentError(f"{folder.path}: no learning round has ended yet: nothing to report")
    conditions = [_condition(alpha, *scenario) for alpha in experiment.spreads for scenario in read]
    return Comparison(folder, reference or titles[0], conditions, _metrics(experiment, results), run_records(folder))


def _condition(
    alpha: float, scenario: ExperimentFolder, rounds: Sequence[RoundResult], outcomes: Sequence[RunOutcome]
) -> Condition:
    rounds = [result for result in rounds if result.alpha == float(f"{alpha:g}")]  # as rounded in the tables
    outcomes = [outcome for outcome in outcomes if outcome.plan.alpha == alpha]
    finals: list[tuple[str, int, Mapping[str, float | None]]] = [
        *((one.method, one.seed, one.values) for one in rounds if one.round == scenario.experiment.rounds),
        *((one.plan.entry.title, one.plan.seed, one.values) for one in outcomes if one.is_finished),
    ]
    values: dict[tuple[str, str], dict[int, float]] = defaultdict(dict)
    diverged = {outcome.plan.entry.title for outcome in outcomes if outcome.has_diverged}
    for method, seed, measured in finals:
        for key, value in measured.items():
            if value is not None and method not in diverged:
                values[method, key][seed] = value
    return Condition(scenario, alpha, rounds, outcomes, dict(values))


def _metrics(experiment: Experiment, results: Sequence[RoundResult]) -> list[Measure]:
    if experiment.model.has_head:
        return [Measure(key, f"Accuracy {_STAGES[key]}", ".3f") for key in METRICS]
    keys = dict.fromkeys(key for result in results for key in result.values if "/" in key)
    parts = (key.partition("/") for key in keys)
    return [
        Measure(f"{stage}/{name}", f"{name} {_STAGES.get(stage, 'during local training')}", ".4g")
        for stage, _, name in parts
    ]


def standard_error(found: Spread) -> float | None:
    """The standard error of a mean; None for a single value."""
    return None if found.deviation is None else found.deviation / sqrt(found.count)


def comparison_records(comparison: Comparison) -> list[dict[str, Any]]:
    """The unrounded figures for `report.json`: one record for each condition, method and measure."""
    records = []
    for condition in comparison.conditions:
        place = {"alpha": condition.alpha, **attack_columns(condition.scenario.plans[0])}
        for method in comparison.methods:
            for key in (measure.key for measure in (*comparison.metrics, *INCENTIVE_MEASURES)):
                if (found := condition.summary(method, key)) is None:
                    continue
                paired = condition.difference(method, comparison.reference, key)
                records.append(
                    {
                        "method": method,
                        **place,
                        "attackers": condition.attackers,
                        "measure": key,
                        "mean": found.mean,
                        "deviation": found.deviation,
                        "seeds": found.count,
                        "difference": paired.mean if paired else None,
                        "standard_error": standard_error(paired) if paired else None,
                        "paired_seeds": paired.count if paired else 0,
                    }
                )
    return records
