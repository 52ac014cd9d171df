"""The members and files that a running round awaits, in `status`, and their wording."""

from collections.abc import Callable
from typing import TypedDict

from bflnode.node.formatting import duration, listed, size_text

MAX_LISTED = 5
"""Members, and downloads, that a text names for one round."""

STEPS = {
    "commit": "train and commit",
    "reveal": "reveal",
    "available": "fetch the updates",
    "aggregate": "aggregate",
    "attest": "verify the aggregation",
}
"""The awaited members' work in each phase."""


class DownloadProgress(TypedDict):
    """The state of a download; `remaining_s` is None while nothing arrives."""

    size_bytes: int
    received_bytes: int
    bytes_per_s: int
    remaining_s: int | None


class Download(DownloadProgress):
    """A site's update that this node is downloading."""

    account: str


class FileDownload(DownloadProgress):
    """A model or another large file that this node is downloading; `is_paused` while a round needs the links."""

    id: str
    is_paused: bool


class Wait(TypedDict):
    """A running round. `awaited` owe the phase a transaction; `uploaded_bytes` of its updates were sent from here."""

    task: str
    task_name: str
    round: int
    phase: str
    awaited: list[str]
    downloads: list[Download]
    uploaded_bytes: int


def wait_texts(wait: Wait, label: Callable[[str], str]) -> list[str]:
    """A sentence on the awaited members, then one per download, without full stops. `label` names an account."""
    downloads = sorted(wait["downloads"], key=lambda one: one["received_bytes"] - one["size_bytes"])
    names = sorted(map(label, [one["account"] for one in downloads] or wait["awaited"]))
    if not names:
        return []
    if len(names) > MAX_LISTED:
        names[MAX_LISTED:] = [f"{len(names) - MAX_LISTED} more"]
    title = f"Round {wait['round']} of {wait['task_name']}"
    if downloads:  # other validators may have these updates already
        texts = [f"{title}: this node waits for the update{'s' * (len(downloads) > 1)} of {listed(names)}"]
    else:
        texts = [f"{title} waits for {listed(names)} to {STEPS.get(wait['phase'], wait['phase'])}"]
    texts += [f"Update of {label(one['account'])}: {progress_text(one)}" for one in downloads[:MAX_LISTED]]
    if wait["uploaded_bytes"] and wait["phase"] == "available":
        texts.append(f"This node has sent {size_text(wait['uploaded_bytes'])} of updates")
    return texts


def download_text(download: FileDownload) -> str:
    """A file's id, as in `model list`, and its progress."""
    return f"{download['id'][:12]}: {progress_text(download)}"


def progress_text(download: DownloadProgress) -> str:
    """A download's size, rate and remaining time."""
    size = f"{size_text(download['received_bytes'])} of {size_text(download['size_bytes'])}"
    if download.get("is_paused"):
        return f"{size}, paused for more urgent transfers"
    if download["remaining_s"] is None:
        return f"{size}, nothing is arriving"
    return f"{size}, {8 * download['bytes_per_s'] / 1e6:.2f} Mbit/s, {duration(1000 * download['remaining_s'])} left"
