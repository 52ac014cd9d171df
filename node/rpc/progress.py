"""The phase of each task at a running node, and the node's own part in it. Clients poll it, so it stays cheap."""

from collections.abc import Sequence

from bflnode.consensus.chain.task import LearningRound, Phase, Task, TaskStatus
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.state.tables import TASKS, round_of
from bflnode.node.api.wait_types import BASELINE, FINAL_SCORING, JobProgress, TaskProgress
from bflnode.node.chain.participation import awaits_validation_key
from bflnode.node.runtime.node import Node
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.handle import WorkerStatus

_PHASES = {
    Phase.COMMIT: "training",
    Phase.REVEAL: "exchanging updates",
    Phase.AVAILABLE: "exchanging updates",
    Phase.AGGREGATE: "aggregating",
    Phase.ATTEST: "verifying",
}


def task_progress(node: Node, tasks: Sequence[Task]) -> list[TaskProgress]:
    """An entry for each of these open tasks that is at work, and for the ended ones that the node works on."""
    found = [progress for task in tasks if (progress := _open_progress(node, task))]
    scored = node.final_scorer.scoring or node.scorer.scoring
    if scored is not None and scored.status is not TaskStatus.RUNNING:
        found.append(_progress(node, scored, FINAL_SCORING))
    if (baseline := node.baseline_job()) is not None:
        task = TASKS.get(node.chain.tree, Hash(bytes.fromhex(baseline.task)))
        if task is not None and task.status is not TaskStatus.RUNNING:
            found.append({**_progress(node, task, BASELINE), "jobs": _jobs([baseline], task)})
    return found


def on_halted_chain(progress: TaskProgress) -> TaskProgress:
    """Without the count of finished sites, which is not known while no block records their updates."""
    return {**progress, "sites": 0, "finished_sites": 0}


def _open_progress(node: Node, task: Task) -> TaskProgress | None:
    if task.status is TaskStatus.PROPOSED:
        initial = {task.specification.initial_model: task.specification.model_bytes}
        return _with_transfers(_progress(node, task, "distributing the task's files"), node, initial)
    if task.status is TaskStatus.VALUING:
        is_sealed = awaits_validation_key(node.chain.tree, task)
        return _progress(
            node, task, "waiting for the validation set's key" if is_sealed else "evaluating contributions"
        )
    current = round_of(node.chain.tree, task.id)
    return None if current is None else _round_progress(node, task, current)


def _round_progress(node: Node, task: Task, current: LearningRound) -> TaskProgress:
    progress = _progress(node, task, _PHASES[current.phase])
    clients = [client for client in current.clients if client.is_candidate]
    if current.phase is Phase.COMMIT:
        progress["sites"] = len(clients)
        progress["finished_sites"] = sum(client.committed is not None for client in clients)
        if not profile_of(task).has_model:
            progress["phase"] = "computing statistics"
        bases = (node.exchange.progress(one.base) for one in clients if one.account == node.key.account)
        for download in filter(None, bases):
            progress["received_bytes"], progress["size_bytes"] = download.received_bytes, download.size_bytes
    elif current.phase in (Phase.REVEAL, Phase.AVAILABLE):
        others = [one.revealed for one in clients if one.revealed and one.account != node.key.account]
        _with_transfers(progress, node, {update.model: update.size for update in others})
        own = [one.revealed for one in clients if one.revealed and one.account == node.key.account]
        progress["sent_bytes"] += sum(node.exchange.uploaded_bytes(update.model) for update in own)
    if current.slot.attempt:
        progress["phase"] += f" (attempt {current.slot.attempt + 1})"
    return progress


def _with_transfers(progress: TaskProgress, node: Node, sizes: dict[BlobId, int]) -> TaskProgress:
    """Add the bytes of these files that the node has sent, and while it fetches any, those that it has received."""
    exchange = node.exchange
    progress["sent_bytes"] = sum(map(exchange.uploaded_bytes, sizes))
    if any(map(exchange.is_fetching, sizes)):
        progress["size_bytes"] = sum(sizes.values())
        for blob, size in sizes.items():
            download = exchange.progress(blob)
            progress["received_bytes"] += download.received_bytes if download else size * node.blobs.has(blob)
    return progress


def _progress(node: Node, task: Task, phase: str) -> TaskProgress:
    return {
        "task": task.id.hex(),
        "task_name": task.specification.name,
        "task_number": task.number,
        "round": task.round,
        "phase": phase,
        "sites": 0,
        "finished_sites": 0,
        "size_bytes": 0,
        "received_bytes": 0,
        "sent_bytes": 0,
        "jobs": _jobs(node.workers.running_jobs(), task),
    }


def _jobs(trainers: Sequence[WorkerStatus], task: Task) -> list[JobProgress]:
    return [
        {"job": one.job, "fraction": one.fraction, "note": one.note}
        for one in trainers
        if one.job and one.task == task.id.hex()
    ]
