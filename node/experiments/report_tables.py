"""Builds the tables of an experiment's report. Methods are rows, and a table that would not fit a page is split."""

import re
from collections.abc import Iterator, Sequence
from itertools import product
from statistics import fmean

from bflnode.consensus.codec.types import TOKEN
from bflnode.fl.support.usage import Used
from bflnode.node.support.result_table import ResultTable

from .comparison import INCENTIVE_MEASURES, NEVER_SELECTED, Comparison, Condition, Measure, standard_error
from .report_markup import NO_VALUE
from .report_text import (
    absence_cautions,
    attack_cautions,
    baseline_cautions,
    batch_norm_notes,
    clustering_cautions,
    incentive_notes,
    method_facts,
    run_cautions,
    sampling_notes,
    screening_text,
    setting_text,
    unscored_notes,
)
from .results import BESIDE_ACCURACY, Spread, last_measures
from .usage_text import NOT_RECORDED, aggregation_text, steps_text

MEBIBYTE = 2**20

MAX_VALUE_COLUMNS = 5
"""With the methods' names, so many means with deviations fit the width of a page."""

MAX_ROWS = 32
"""With a caption and notes, so many rows fit the height of a page."""

_FEWER_SEEDS = "A value with (n = ...) covers only that many seeds."

_DIVERGED = "If some seeds diverged, the cell gives their number, and no mean of the others."


def summary_tables(comparison: Comparison, *, is_paired: bool) -> Iterator[ResultTable]:
    """The main metric and the incentive measures, or their paired differences, with one group of rows per condition."""
    methods = [method for method in comparison.methods if not is_paired or method != comparison.reference]
    places = [(condition, method) for condition in comparison.conditions for method in methods]
    incentives = [
        measure
        for measure in INCENTIVE_MEASURES
        if any(_spread(comparison, *place, measure, is_paired) for place in places)
        if measure != NEVER_SELECTED or any(outcome.values.get(measure.key) for outcome in comparison.outcomes)
    ]
    measures = [*comparison.main_metrics, *incentives] if incentives else comparison.metrics[:MAX_VALUE_COLUMNS]
    if not methods or not measures:
        return
    name, content = "summary", "Results (mean ± standard deviation over seeds)"
    if is_paired:
        name = "differences"
        content = f"Differences from {comparison.reference}, paired by seed (mean ± standard error)"
    for suffix, conditions in _parts(comparison.conditions, max(MAX_ROWS // (len(methods) + 1), 1)):
        rows = []
        for condition in conditions:
            rows.append([condition.label, *[""] * len(measures)])
            rows += [
                [method, *(_cell(comparison, condition, method, measure, is_paired) for measure in measures)]
                for method in methods
            ]
        notes = [*_seed_notes(rows), *sampling_notes(comparison)]
        notes += incentive_notes(comparison, conditions) if incentives else attack_cautions(comparison, conditions)
        notes += [*clustering_cautions(comparison), *absence_cautions(comparison)]
        notes += [*unscored_notes(conditions, measures), *run_cautions(comparison, conditions)]
        notes += [] if is_paired else baseline_cautions(comparison, conditions)
        headings = ["Method", *(measure.label for measure in measures)]
        yield ResultTable(f"{content}. {setting_text(comparison)}", headings, rows, name + suffix, notes=notes)


def metric_tables(comparison: Comparison, metric: Measure) -> Iterator[ResultTable]:
    """One metric with a column per condition. The paired differences follow the means."""
    others = [method for method in comparison.methods if method != comparison.reference]
    name = re.sub("[^A-Za-z0-9]", "-", metric.key)
    for suffix, conditions in _parts(comparison.conditions, MAX_VALUE_COLUMNS):
        rows = [
            [method, *(_cell(comparison, condition, method, metric, False) for condition in conditions)]
            for method in comparison.methods
        ]
        if others:
            rows.append([f"Paired difference from {comparison.reference}", *[""] * len(conditions)])
        rows += [
            [method, *(_cell(comparison, condition, method, metric, True) for condition in conditions)]
            for method in others
        ]
        notes = ["Differences are paired by seed, and given with their standard error."] if others else []
        yield ResultTable(
            f"{metric.label} (mean ± standard deviation over seeds). {setting_text(comparison)}",
            ["Method", *(condition.label for condition in conditions)],
            rows,
            name + suffix,
            notes=[
                *(*notes, *_seed_notes(rows), *sampling_notes(comparison), *absence_cautions(comparison)),
                *(*unscored_notes(conditions, [metric]), *run_cautions(comparison, conditions)),
            ],
        )


def method_table(comparison: Comparison) -> ResultTable:
    """The aggregation, weights, ledger, screening, pay, own hooks and local steps that each begun method has used."""
    experiment, rows = comparison.folder.experiment, []
    entries = {entry.title: entry for entry in experiment.methods}
    for facts in method_facts(comparison):
        pay = "checked by the ledger" if facts["has_ledger"] else "checked by no ledger" if facts["has_pay"] else "none"
        aggregation = weights = hooks = steps = NOT_RECORDED
        if (usage := facts["usage"]) is not None:
            aggregation = aggregation_text(experiment, entries[facts["method"]], usage)
            weights = ", ".join(usage[Used.WEIGHTS]) or ("its own" if ".aggregate" in aggregation else NO_VALUE)
            hooks = ", ".join(sorted(usage[Used.HOOK])) or "none"
            steps = steps_text(entries[facts["method"]], usage)
            pay = ", ".join([*(f"{name}.pay" for name in usage[Used.PAY]), pay])
        ledger = "yes" if facts["has_ledger"] else "no"
        rows.append([facts["method"], ledger, screening_text(facts), pay, aggregation, weights, hooks, steps])
    notes = (
        ["A ledger leaves out copied models even without screening."] if any(row[1] == "yes" for row in rows) else []
    )
    headings = ["method", "ledger", "screening", "pay", "aggregation", "client weights", "own hooks called"]
    headings.append("local steps per round")
    notes += [*batch_norm_notes(comparison), *run_cautions(comparison)]
    return ResultTable("What each method used", headings, rows, notes=notes)


def further_metrics_table(comparison: Comparison) -> ResultTable:
    """The metrics that distinguish a good model from one that predicts the most frequent class."""
    rows = []
    measured = [(scenario, last_measures(scenario)) for scenario in comparison.folder.scenarios]
    for scenario, measures in measured if any(measures for _, measures in measured) else ():
        conditions = [one for one in comparison.conditions if one.scenario == scenario]
        for condition, method in product(conditions, comparison.methods):
            found = measures.get((method, float(f"{condition.alpha:g}")), {})
            if (diverged := _divergence_cell(comparison, condition, method)) or found:
                cells = (diverged or _counted_text(comparison, found.get(name), ".3f") for name in BESIDE_ACCURACY)
                rows.append([method, condition.label, *cells])
    headings = ["AUC before", "after training", "log loss before", "after training", "most frequent class"]
    title = "Further metrics on the local test sets"
    return ResultTable(title, ["method", "data", *headings], rows, notes=_seed_notes(rows))


def cost_table(comparison: Comparison) -> ResultTable:
    """Traffic and time per round, as means over all finished runs of a method."""
    columns = (("bytes_up", MEBIBYTE, 3), ("bytes_down", MEBIBYTE, 3), ("seconds", 1, 2), ("training_seconds", 1, 2))
    rows, partial = [], []
    planned = len(comparison.conditions) * len(comparison.folder.experiment.seeds)
    for method in comparison.methods:
        if (runs := sum(len(one.values.get((method, "seconds"), ())) for one in comparison.conditions)) < planned:
            partial.append(f"{runs} of {planned} runs of {method}")
        rounds = [
            result.values
            for condition in comparison.conditions
            for result in condition.rounds
            if result.method == method and result.seed in condition.values.get((method, "seconds"), ())
        ]
        if rounds:
            means = (f"{fmean(one[key] or 0 for one in rounds) / unit:.{digits}f}" for key, unit, digits in columns)
            rows.append([method, *means])
    headings = ["method", "MiB uploaded per round", "MiB downloaded per round", "seconds per round", "training seconds"]
    notes = ["Training is summed over clients; with several workers it may exceed the round."]
    if partial:
        notes.append(f"The means cover only {', '.join(partial)}: the others are unfinished, or have a diverged seed.")
    return ResultTable("Communication and computation cost", headings, rows, notes=notes)


def payout_table(comparison: Comparison) -> ResultTable:
    """The total pay of all clients in each run, including those that never trained, and the aggregators' fees."""
    rows, clients = [], range(comparison.folder.experiment.clients)
    for outcome in comparison.outcomes:
        if paid := outcome.payouts.net:
            totals = [paid[client].total() if client in paid else 0 for client in clients]
            amounts = (min(totals), fmean(totals), max(totals), outcome.payouts.fees.total())
            ending = "" if outcome.is_finished else " (diverged)" if outcome.has_diverged else " (unfinished)"
            name = outcome.plan.name + ending
            rows.append([name, *(f"{amount / TOKEN:.3f}" for amount in amounts)])
    return ResultTable("Payouts", ["run", "minimum tokens per client", "mean", "maximum", "to aggregators"], rows)


def _parts(conditions: Sequence[Condition], size: int) -> Iterator[tuple[str, Sequence[Condition]]]:
    """The conditions of each table, with the suffix of its name. A split keeps each alpha's attacks together."""
    per_alpha = len(conditions) // len({condition.alpha for condition in conditions})
    size = size // per_alpha * per_alpha or size
    for number, start in enumerate(range(0, len(conditions), size), 1):
        yield f"-{number}" if number > 1 else "", conditions[start : start + size]


def _spread(
    comparison: Comparison, condition: Condition, method: str, measure: Measure, is_paired: bool
) -> Spread | None:
    key = measure.key
    return condition.difference(method, comparison.reference, key) if is_paired else condition.summary(method, key)


def _divergence_cell(comparison: Comparison, condition: Condition, method: str) -> str:
    count = condition.diverged(method)
    return f"diverged ({count} of {len(comparison.folder.experiment.seeds)})" if count else ""


def _cell(comparison: Comparison, condition: Condition, method: str, measure: Measure, is_paired: bool) -> str:
    if diverged := _divergence_cell(comparison, condition, method):
        return diverged
    if is_paired and condition.diverged(comparison.reference):
        return "reference diverged"
    if (found := _spread(comparison, condition, method, measure, is_paired)) is None:
        return NO_VALUE
    error = standard_error(found) if is_paired else found.deviation
    scaled = Spread(found.mean * measure.scale, None if error is None else error * measure.scale, found.count)
    return _counted_text(comparison, scaled, measure.style, sign="+" if is_paired else "")


def _counted_text(comparison: Comparison, found: Spread | None, style: str, sign: str = "") -> str:
    """A mean over seeds, with their number if some are missing."""
    if found is None:
        return NO_VALUE
    mean = re.sub("^-", "\N{MINUS SIGN}", f"{found.mean:{sign}z{style}}")
    text = mean if found.deviation is None else f"{mean} ± {found.deviation:{style}}"
    return text if found.count == len(comparison.folder.experiment.seeds) else f"{text} (n = {found.count})"


def _seed_notes(rows: Sequence[Sequence[str]]) -> list[str]:
    notes = {"(n = ": _FEWER_SEEDS, "diverged": _DIVERGED}
    return [note for mark, note in notes.items() if any(mark in cell for row in rows for cell in row[1:])]
