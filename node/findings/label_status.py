"""The state of a dataset's labels, for `data labels` and the steward's pages."""

from typing import Literal, TypedDict

from bflnode.node.privacy.datasets.confirmed_labels import last_confirmation
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.support.formatting import moment

from .open_findings import open_findings

CONFIRMED = "From the next round on, the dataset passes the label check in every task, until its data changes."
UNDONE = "From the next round on, the label check tests the dataset again."


class LabelFinding(TypedDict):
    """A task's latest finding of one kind: by the label check, or that this site disagreed with the others."""

    task: str
    round: int
    text: str


class LabelStatus(TypedDict):
    """Whether a dataset's labels are confirmed or in doubt."""

    dataset: str
    version: str
    status: Literal["confirmed", "lapsed", "unconfirmed"]
    """`lapsed` if the data has changed since its confirmation."""
    confirmed_ms: int | None
    confirmed_by: str | None
    findings: list[LabelFinding]
    """Those about the present data, as in `open_findings`; none while its labels are confirmed."""


def label_status(store: DatasetStore, name: str) -> LabelStatus:
    """Read a dataset's confirmation and findings; raises `DatasetError`."""
    version, last = store.recipe_version(name), last_confirmation(store, name)
    findings: list[LabelFinding] = [
        {"task": one.task.hex(), "round": one.round, "text": one.text} for one in open_findings(store, name)
    ]
    return {
        "dataset": name,
        "version": version,
        "status": "unconfirmed" if last is None else "confirmed" if last.version == version else "lapsed",
        "confirmed_ms": None if last is None else last.time_ms,
        "confirmed_by": None if last is None else last.actor,
        "findings": findings,
    }


def status_text(labels: LabelStatus) -> str:
    """The confirmation in a few words."""
    if labels["confirmed_ms"] is None:
        return "not confirmed"
    confirmed = f"confirmed by {labels['confirmed_by']} at {moment(labels['confirmed_ms'])}"
    return (
        confirmed
        if labels["status"] == "confirmed"
        else f"not confirmed: the data has changed since it was {confirmed}"
    )
