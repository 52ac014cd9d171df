"""The state of a dataset's labels, for `data labels` and the steward's pages."""

from typing import Literal, TypedDict

from bflnode.node.formatting import moment
from bflnode.node.privacy.datasets.confirmed_labels import last_confirmation
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.outputs.label_warnings import active_warnings

CONFIRMED = "From the next round on, the dataset passes the label check in every task, until its data changes."
UNDONE = "From the next round on, the label check tests the dataset again."


class LabelFinding(TypedDict):
    """The label check's latest finding in one task."""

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
    """Those about the present data, oldest first; none while its labels are confirmed."""


def label_status(store: DatasetStore, name: str) -> LabelStatus:
    """Read a dataset's confirmation and findings; raises `DatasetError`."""
    version, last = store.recipe_version(name), last_confirmation(store, name)
    findings: list[LabelFinding] = [
        {"task": task.hex(), "round": warning.round, "text": warning.text}
        for task, warning in active_warnings(store)
        if warning.dataset == name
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
