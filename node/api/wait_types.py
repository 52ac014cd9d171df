"""A task's progress, the members and files that its running round awaits, and their wording."""

import re
from collections.abc import Callable
from typing import Literal, TypedDict

from bflnode.node.support.formatting import duration, listed, size_text, title_of_task_in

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

FINAL_SCORING = "final scoring"
"""The phase in which a site tests an ended task's models."""

BASELINE = "local-only baseline"
"""The phase in which a site trains an ended task's baseline."""

_DUTIES = {
    "Admit": "opening the account",
    "Register": "registration",
    "AcceptTask": "acceptance",
    "UnsealData": "unsealing the validation set",
    "PostProbe": "choosing probe samples",
    "Train": "training",
    "RevealModel": "revealing the model",
    "MaskUpdate": "masking the update",
    "ReleaseUpdate": "releasing the masked update",
    "FetchAndVote": "the availability vote",
    "Aggregate": "aggregation",
    "AttestTo": "attestation",
    "ValueModels": "contribution evaluation",
    "JudgeLosses": "verifying contributions",
}

_JOBS = {
    "TrainJob": "training",
    "PersonalJob": "personalising its model",
    "LabelJob": "checking labels",
    "ScoreJob": "scoring the model",
    "StatisticJob": "computing statistics",
    "ScreenJob": "screening updates",
    "AgreementJob": "comparing the sites",
    "MatrixJob": "comparing updates",
    "UpdateMatrixJob": "comparing updates",
    "UnsettledJob": "comparing updates",
    "OwnProbeJob": "preparing the probe",
    "AggregateJob": "aggregating",
    "SumJob": "aggregating",
    "CoalitionsJob": "evaluating contributions",
    "EvaluateJob": "scoring the model",
    "CompareJob": "scoring the model",
    "SiteScoreJob": FINAL_SCORING,
    "WarmUpJob": "loading libraries",
}

_COUNT = re.compile(r"(\w+) \d+ of \d+")
"""In a job's note, as in "step 12 of 80"."""

_ELAPSED = re.compile(r"; ([\d.]+ \w+ so far)$")
"""Ends the note of a long job that has no steps."""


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
    task_number: int
    round: int
    phase: str
    awaited: list[str]
    downloads: list[Download]
    uploaded_bytes: int


class JobProgress(TypedDict):
    """A running job, as in the status of the trainer."""

    job: str
    fraction: float
    note: str


class TaskProgress(TypedDict):
    """A task's phase in words, and this node's part in it.

    Attributes:
        sites: those that train in this phase, of which `finished_sites` have committed their update; otherwise 0.
        size_bytes: the size of the phase's files while this node fetches any, of which it has `received_bytes`.
        sent_bytes: the bytes of the phase's files that this node has served.
        jobs: this node's running jobs for the task; empty for others than its owner.
    """

    task: str
    task_name: str
    task_number: int
    round: int
    phase: str
    sites: int
    finished_sites: int
    size_bytes: int
    received_bytes: int
    sent_bytes: int
    jobs: list[JobProgress]


Kind = Literal["personalisation", "rounds", "round_scores", "final_scores", "baseline"]
"""`rounds` are those of a site that lags. `final_scores` choose the model in service, and `baseline` is local-only."""


class WorkItem(TypedDict):
    """One kind of unfinished work."""

    kind: Kind
    rounds: int
    """The rounds that a baseline has left to train; 0 for other kinds, and while it is postponed."""
    problem: str
    """Why waiting is of no use, with the next step; empty while the work goes on."""


class PendingWork(TypedDict):
    """A task's unfinished work at one site."""

    items: list[WorkItem]
    """In the order in which the node expects to finish them."""
    is_working: bool
    """Whether the node is doing any of it, or something that has to come first."""
    progress: TaskProgress | None
    """The node's present phase in this task."""


def phase_text(progress: TaskProgress, node: str = "this node") -> str:
    """Such as "training, 1 of 4 sites finished; this node: training (step 12 of 80)"."""
    text = progress["phase"]
    if progress["sites"]:
        text += f", {progress['finished_sites']} of {progress['sites']} sites finished"
    work = work_text(progress)
    return f"{text}; {node}: {work}" if work else text


def work_text(progress: TaskProgress) -> str:
    """The node's own steps and bytes; empty if it is only waiting."""
    parts = [job_text(one["job"], one["fraction"], one["note"]) for one in progress["jobs"]]
    if progress["size_bytes"]:
        parts.append(f"received {size_text(progress['received_bytes'])} of {size_text(progress['size_bytes'])}")
    if progress["sent_bytes"]:
        parts.append(f"sent {size_text(progress['sent_bytes'])}")
    return ", ".join(parts)


def duty_text(duty: str) -> str:
    """A duty's class name in words."""
    return _DUTIES.get(duty, duty)


def job_text(job: str, fraction: float, note: str) -> str:
    """A job in words, with its steps, epochs or time. Other counts, such as a model's parts, become a percentage."""
    counts = list(_COUNT.finditer(note))
    steps = [one[0] for one in counts if one[1] in ("epoch", "step")]
    done = ", ".join(steps) or (f"{int(100 * fraction)} %" if counts else "")
    if note.startswith("loading "):
        done = "loading the model"
    elif elapsed := _ELAPSED.search(note):
        done = elapsed[1]
    return _JOBS.get(job, job) + (f" ({done})" if done else "")


def wait_texts(wait: Wait, label: Callable[[str], str]) -> list[str]:
    """A sentence on the awaited members, then one per download, without full stops. `label` names an account."""
    downloads = sorted(wait["downloads"], key=lambda one: one["received_bytes"] - one["size_bytes"])
    names = sorted(map(label, [one["account"] for one in downloads] or wait["awaited"]))
    if not names:
        return []
    if len(names) > MAX_LISTED:
        names[MAX_LISTED:] = [f"{len(names) - MAX_LISTED} more"]
    title = f"Round {wait['round']} of task {title_of_task_in(wait)}"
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
