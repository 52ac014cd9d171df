"""A task's pooled metrics in the terminal and in TensorBoard."""

from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.selection_types import REPORTING_RULE, Selection

from .output import paragraph, printable, table


def print_pooled_rounds(selection: Selection | None, sites: int = 0, *, has_table: bool = True) -> None:
    """One row for each round that was scored, and a note if the best lacks some of the task's `sites`."""
    if selection is None or not selection["trains"] or not selection["rounds"]:
        return
    metric, skipped = selection["metric"], selection.get("not_compared", ())
    rows = [
        (
            one["round"],
            format_metric(metric, one["value"]),
            one["samples"],
            one["sites"],
            "best" if one == selection["best"] else "not compared" if one["round"] in skipped else "",
        )
        for one in selection["rounds"]
    ]
    if has_table:
        table(["round", f"pooled {printable(metric)}", "test samples", "sites", ""], rows, empty="")
    if (best := selection["best"]) and best["sites"] < sites:
        paragraph(f"Only {best['sites']} of {sites} sites scored the best model. {REPORTING_RULE}.")


def event_rows(selection: Selection) -> list[dict[str, object]]:
    """The pooled metrics as rows for `event_files`."""
    metric = selection["metric"]  # steps start at 1, also for the model of a task that only evaluates
    rounds = [one for one in selection["rounds"] if one["round"] or not selection["trains"]]
    return [{"number": max(1, one["round"]), "pooled": {metric: one["value"]}} for one in rounds]
