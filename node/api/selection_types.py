"""The JSON of a task's model selection, and the sentences that the CLI and the dashboard make of it."""

from typing import NotRequired, TypedDict

from .named_metrics import format_metric

REPORTING_RULE = (
    "A site reports if its evaluation has this metric and, without noise, at least 20 test samples; with secure "
    "aggregation, all sites must report. Each site's log has its reason"
)

NO_REPORTS = f"no pooled metric. {REPORTING_RULE}"

BEST = "best"
"""Selects the best round, where a result takes a round's number."""


class PooledRound(TypedDict):
    """The metric of one round's models over the sites that reported it."""

    round: int
    """The round that made the model; 0 for the initial model."""
    model: str
    value: float
    samples: int
    sites: int


class Selection(TypedDict):
    """How a task chooses its best model, and what the sites have reported."""

    metric: str
    direction: str
    patience: int | None
    trains: bool
    is_noisy: bool
    is_evaluating: bool
    """Whether the evaluation round runs, which follows the last training round."""
    is_pending: NotRequired[bool]
    """Whether the first reports are still to come."""
    stopped_early: bool
    best: PooledRound | None
    rounds: list[PooledRound]
    """Oldest first, at most the latest 1,000."""
    not_compared: NotRequired[list[int]]
    """The `rounds` that could not become the best, because the reporting sites changed."""
    cautions: NotRequired[list[str]]


def selection_facts(selection: Selection) -> list[tuple[str, str]]:
    """The selection rule and the best model, as labelled lines."""
    metric, best = selection["metric"], selection["best"]
    rule = f"the {'highest' if selection['direction'] == 'max' else 'lowest'} pooled {metric}"
    rule += f", with a patience of {selection['patience']} rounds" if selection["patience"] else ""
    lines = [("selection", rule if selection["trains"] else f"none: the task only evaluates a model's {metric}")]
    found = "none yet: the sites have not scored a model" if selection.get("is_pending") else NO_REPORTS
    if best is not None:
        found = (
            f"{metric} {format_metric(metric, best['value'])} on {best['samples']} test samples at {best['sites']} "
            f"sites, as they report it{', with noise' if selection['is_noisy'] else ''}"
        )
        found = f"round {best['round']}: {found}" if selection["trains"] else found
    lines.append(("best model" if selection["trains"] else "result", found))
    if selection["is_evaluating"]:
        lines.append(("evaluation", "the sites are scoring the last model"))
    if selection["stopped_early"]:
        lines.append(("stopped early", "the remaining rounds were refunded"))
    if best is None and not selection.get("is_pending") and not selection["is_noisy"]:
        lines.append(("small test sets", "a task can lower the minimum with min_test_samples"))
    return lines + [("caution", text) for text in selection.get("cautions", ())]
