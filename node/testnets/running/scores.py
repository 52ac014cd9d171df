"""Waits for the baselines and scores that nodes compute after the last block, for as long as they work on them."""

import logging
import time
from functools import partial

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.node.api.chain_types import Status
from bflnode.node.api.client import RpcClient
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.api.named_metrics import has_baseline_metrics, stage_metrics
from bflnode.node.api.site_scores import is_scoring
from bflnode.node.formatting import listed
from bflnode.node.privacy.outputs.pending_baselines import pending_rounds
from bflnode.node.task_profile import profile_of
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet
from bflnode.node.testnets.processes import NodeStatus
from bflnode.node.wait_notices import Notify, interval_s, with_elapsed
from bflnode.storage.home_lock import running_pid

from .resuming import resume_command

_log = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.5
"""Each query takes CPU time from the scoring, which has a lower priority."""


class _Lines:
    """Reports a new text at once, and repeats an unchanged one with its duration."""

    def __init__(self, notify: Notify) -> None:
        self._notify, self._text = notify, ""
        self._began_s = self._due_s = 0.0

    def show(self, text: str) -> None:
        now_s = time.monotonic()
        if text != self._text:
            self._text, self._began_s = text, now_s
            self._notify(text)
        elif now_s >= self._due_s:
            self._notify(with_elapsed(text, now_s - self._began_s))
        else:
            return
        self._due_s = now_s + interval_s(now_s - self._began_s)


def wait_for_baselines(testnet: Testnet, notify: Notify) -> None:
    """Wait without a deadline, because a large model's baseline begins only after the task."""
    lines = _Lines(notify)
    while left := max(len(pending_rounds(home)) if running_pid(home.root) is not None else 0 for home in testnet.homes):
        lines.show(f"training the local-only baselines: {left} round{'s' * (left > 1)} left")
        time.sleep(POLL_INTERVAL_S)


def wait_for_scores(testnet: Testnet, notify: Notify, idle_s: float) -> None:
    """Wait for all running nodes' scores. Give up, with a warning, once none has worked on them for `idle_s`."""
    task = testnet.homes[0].load_genesis().tasks[0]
    profile, control = profile_of(task), testnet.options.control
    is_compared = (task.terms is not None and task.terms.schema != NO_BLOB) or profile.scores_after_round
    has_measured = partial(_has_measured, is_compared=is_compared, control=control)

    def is_finished(node: NodeStatus) -> bool:
        if node.pid is None or node.status is None:
            return node.pid is None
        return not _is_working(node) and (not profile.has_baseline or has_measured(node.status)) and _has_scored(node)

    step = "scoring the final models" + " and local-only baselines" * (profile.has_baseline and control)
    lines, worked_s, sites = _Lines(notify), time.monotonic(), len(testnet.nodes)
    while awaited := [node for node in processes.statuses(testnet) if not is_finished(node)]:
        if any(map(_is_working, awaited)):
            worked_s = time.monotonic()
        elif time.monotonic() > worked_s + idle_s:
            _log.warning(
                "the report may lack scores of %s, where no scoring has run for %.0f s: see %s; `%s` tries again",
                listed([node.name for node in awaited]),
                idle_s,
                testnet.home(awaited[0].name).log_file,
                resume_command(testnet.directory),
            )
            return
        lines.show(f"{step}: {sites - len(awaited)} of {sites} sites finished")
        time.sleep(POLL_INTERVAL_S)


def _is_working(node: NodeStatus) -> bool:
    if (status := node.status) is None:
        return False
    return bool(status.get("progress") or (status["trainer"] is not None and status["trainer"]["job"]))


def _has_measured(status: Status, *, is_compared: bool, control: bool) -> bool:
    """Whether a node has measured its last round, if it measures at all."""
    if (entry := status["accuracy"]) is None or not status["settled_rounds"]:
        return True
    if is_compared and (entry["comparison"] is None or entry["number"] < status["settled_rounds"]):
        return entry["number"] > status["settled_rounds"] and entry["loss"] is not None  # a void last round
    return not control or not stage_metrics(entry, "post") or has_baseline_metrics([entry])


def _has_scored(node: NodeStatus) -> bool:
    """Whether a node has its final scores of the testnet's task, or will have none."""
    if node.rpc is None:
        return True
    try:
        with RpcClient(node.rpc) as client:
            return not is_scoring(client.model(task="0").get("site"))
    except UnreachableError:
        return False
    except RpcError:
        return True
