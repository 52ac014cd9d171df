"""Puts the facts that runs have recorded into words: what each method really used, and cautions on its results."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from bflnode.fl.aggregate.registry import COMBINATIONS
from bflnode.fl.aggregate.robust import RobustRule
from bflnode.fl.support.usage import Event, Used

from .file import CENTRALISED, Experiment, MethodEntry, RunPlan
from .results import METRICS, read_run_table
from .run_task import has_warm_up
from .store import ExperimentFolder, RunState

NOT_RECORDED = "not recorded"

_WITHOUT_UPDATES = (CENTRALISED, "local")

_EVENT_CAUTIONS = {
    Event.BOUNDED: "received weights exceeded 2^20 in {}, and were clipped as on a node",
    Event.NON_FINITE: "a model gave NaN or infinite outputs in {}; those samples count as misclassified",
    Event.NEGATIVE_VARIANCE: "clients received a negative BatchNorm variance in {}; a rule that extrapolates updates "
    "should use delta and with_delta, which leave the statistics out",
    Event.EDITED_STATISTICS: "aggregate changed a model from with_delta in {}, which therefore kept one client's "
    "BatchNorm statistics instead of the median",
    Event.NO_BATCH_NORM: "the model has no BatchNorm, so FedBN was FedAvg in {}",
}


@dataclass(frozen=True, slots=True)
class RunRecord:
    """A begun run with its checkpoint, and its mean scores in each round."""

    plan: RunPlan
    state: RunState
    scores: tuple[tuple[str, ...], ...]

    def counts(self, kind: Used) -> Mapping[str, int]:
        """The number of rounds with each fact of a kind."""
        return (self.state.usage or {}).get(kind, {})


def run_records(folder: ExperimentFolder) -> list[RunRecord]:
    """All begun runs; raises `ExperimentError` if one is damaged."""
    records = []
    for plan in folder.plans:
        if state := (run := folder.run(plan)).state():
            scores = read_run_table(run, "rounds.csv", lambda row: tuple(row[key] for key in (*METRICS, "loss")))
            records.append(RunRecord(plan, state, tuple(scores)))
    return records


def method_usage(records: Sequence[RunRecord], title: str) -> dict[str, dict[str, int]] | None:
    """A method's facts by kind, with their rounds summed over its runs; None if no run has recorded any."""
    own = [record for record in records if record.plan.entry.title == title and record.state.usage is not None]
    totals: dict[str, dict[str, int]] = {kind.value: {} for kind in Used}
    for record in own:
        for kind in Used:
            for name, rounds in record.counts(kind).items():
                totals[kind][name] = totals[kind].get(name, 0) + rounds
    return totals if own else None


def aggregation_text(experiment: Experiment, entry: MethodEntry, usage: Mapping[str, Mapping[str, int]]) -> str:
    """A method's recorded aggregation: its own hooks, the functions, the number of clusters and further steps."""
    parts = [name for name in usage[Used.HOOK] if name.endswith(".aggregate")]
    parts.append(" or ".join(_function_text(experiment, entry, name) for name in usage[Used.FUNCTION]))
    if (most := max(map(int, usage[Used.CLUSTERS]), default=1)) > 1:
        least = min(map(int, usage[Used.CLUSTERS]))
        parts.append(f"{most} clusters" if least == most else f"{least} to {most} clusters")
    return "; ".join(filter(None, [*parts, *sorted(usage[Used.STEP])])) or "none"


def steps_text(entry: MethodEntry, usage: Mapping[str, Mapping[str, int]]) -> str:
    """The range of a method's optimiser steps per client and round."""
    if not (steps := sorted(map(int, usage[Used.LOCAL_STEPS]))):
        return NOT_RECORDED
    text = f"{steps[0]:,}" if len(steps) == 1 else f"{steps[0]:,} to {steps[-1]:,}"
    return text + ", more in the first round" * has_warm_up(entry)


def _function_text(experiment: Experiment, entry: MethodEntry, name: str) -> str:
    """An aggregation function with the settings that affect it."""
    robust = experiment.robust_of(entry)
    settings = ", ".join(f"{key} {getattr(robust, key):g}" for key in COMBINATIONS[name].settings)
    return f"{name} ({settings})" if settings else name


def fallback_text(experiment: Experiment, entry: MethodEntry) -> str:
    """The cause and remedy if a robust function falls back even with all of a round's updates; otherwise empty."""
    rule, count = RobustRule(**dict(experiment.robust_of(entry))), experiment.clients_per_round
    if entry.name in _WITHOUT_UPDATES or (applied := rule.applied(count)) == rule.name:
        return ""
    remedy = "lower robust.hostile, or use more clients" if applied == "median" else "raise robust.hostile"
    return (
        f"{entry.title}: {_function_text(experiment, entry, rule.name)} is only the {applied} for {count} "
        f"updates per round, because {_fallback_reason(applied)}: {remedy}"
    )


def usage_cautions(experiment: Experiment, records: Sequence[RunRecord]) -> Iterator[str]:
    """The ways in which these runs differ from what their names and settings suggest, without a full stop."""
    for entry in experiment.methods:
        own = [record for record in records if record.plan.entry.title == entry.title and record.state.round]
        yield from _function_cautions(experiment, entry, [record for record in own if record.state.usage is not None])
        if any(record.state.usage is None for record in own) and (fallback := fallback_text(experiment, entry)):
            yield fallback
    uncalled = defaultdict(list)
    ended = [one for one in records if one.state.round >= experiment.rounds or one.state.divergence]
    for entry in experiment.methods:
        if usage := method_usage(ended, entry.title):
            for name in sorted(usage[Used.DEFINED].keys() - usage[Used.HOOK].keys()):
                uncalled[name].append(entry.title)
    for name, titles in uncalled.items():
        yield f"{name} was never called in the runs of {', '.join(titles)}"
    for event, text in _EVENT_CAUTIONS.items():
        if marked := [record.plan.name for record in records if event in record.counts(Used.EVENT)]:
            yield text.format(some_runs(marked))
    yield from _equal_runs(experiment, records)


def divergence_text(record: RunRecord) -> str:
    """The round and the reason for which a run has ended early."""
    return f"diverged in round {record.state.round + 1} ({record.state.divergence})"


def run_remark(record: RunRecord) -> str:
    """The marks of a single run: its divergence, and the number of rounds with clipped weights or broken outputs."""
    names = {Event.BOUNDED: "weights clipped", Event.NON_FINITE: "non-finite outputs"}
    events = record.counts(Used.EVENT)
    marks = [f"{text} in {events[key]} round{'s' * (events[key] != 1)}" for key, text in names.items() if key in events]
    return "; ".join([divergence_text(record), *marks] if record.state.divergence else marks)


def some_runs(names: Sequence[str]) -> str:
    """The first few of some runs' names."""
    shown = 3
    return ", ".join(names[:shown]) + (f" and {len(names) - shown} more" if len(names) > shown else "")


def _fallback_reason(applied: str) -> str:
    if applied == "median":
        return "Krum needs 2f + 3 updates, where f is robust.hostile times their number"
    return "robust.hostile times their number is below 1"


def _function_cautions(experiment: Experiment, entry: MethodEntry, records: Sequence[RunRecord]) -> Iterator[str]:
    wanted = experiment.robust_of(entry).name
    if wanted == "mean" or entry.name in _WITHOUT_UPDATES or not (usage := method_usage(records, entry.title)):
        return
    used, rounds = usage[Used.FUNCTION], sum(record.state.round for record in records)
    if not used:
        yield f"{entry.title} has its own aggregation, which never applied {wanted}"
    for name in sorted(used.keys() - {wanted}):
        scope = " for some clusters or classes" if wanted in used else ""
        yield (
            f"{entry.title} used the {name} in place of {wanted}{scope} in {used[name]} of {rounds} rounds"
            + f", because {_fallback_reason(name)}" * (wanted not in ("median", "norm-clipping"))
        )


def _equal_runs(experiment: Experiment, records: Sequence[RunRecord]) -> Iterator[str]:
    """Finished runs with one hash and the same scores. Personalised methods may share only their global models."""
    groups = defaultdict(list)
    for record in records:
        if record.state.round >= experiment.rounds:
            groups[record.state.head, record.scores].append(record.plan)
    found: dict[str, list[int]] = defaultdict(list)
    for plans in groups.values():
        if len(plans) > 1 and (
            len({plan.entry.title for plan in plans}) > 1 or plans[0].entry.name not in _WITHOUT_UPDATES
        ):
            found[", ".join(plan.name.removesuffix(f"-seed{plan.seed}") for plan in plans)].append(plans[0].seed)
    for names, seeds in found.items():
        yield (
            f"{names} have equal run hashes and scores (seed {', '.join(map(str, seeds))}), so their differences "
            "had no effect"
        )
