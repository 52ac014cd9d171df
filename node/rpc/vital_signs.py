"""What wakes an operator at night, as metrics: a node that takes no part, jail, disk, memory, clock, rounds left out.

Each is read from what the node has in memory or asks the kernel for; nothing here reads the chain. Only the sizes of
the home's parts take a walk over its files: `disk_use` is handed in, so that it may be some minutes old. What is wrong
in words is the business of `runtime.health.findings`.
"""

import shutil
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice, repeat
from pathlib import Path
from typing import TYPE_CHECKING

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.state.tables import OFFENCES, SETTLED, current_attendance, current_validators, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from bflnode.node.config.memory import memory_limits
from bflnode.node.duties.failures import is_enrolled, is_learning
from bflnode.node.queries.validators import validators_away
from bflnode.node.runtime.health.duty_health import was_expelled
from bflnode.node.runtime.health.findings import OWNER_ONLY, Cause, missing_stake
from bflnode.storage.errors import free_bytes

if TYPE_CHECKING:
    from bflnode.node.runtime.node import Node

RECENT_ROUNDS = 10
"""Learning rounds of which is said how they ended for this node: each is decoded, which takes a fifth of a millisecond
with twenty clients."""

MEMORY = Path("/proc/meminfo")


COARSE_BYTES = 2**28
"""Resolution of the free disk space without the token, because the length of a stored metric can reveal a record."""


def basic_signs(node: "Node", *, is_owner: bool = False) -> Iterator[Metric]:
    """The metrics of one moment that name no task or dataset.

    Without `is_owner` the series of private warnings are omitted, since 0 would claim that there is none.
    """
    yield from _readiness(node, is_owner)
    yield from _stake(node)
    usage, free = shutil.disk_usage(node.home.root), free_bytes(node.home.root)
    yield _gauge("disk_free_bytes", "Free space on the home's disk", free if is_owner else free - free % COARSE_BYTES)
    yield _gauge("disk_size_bytes", "Total size of the home's disk", usage.total)
    yield from _memory()
    rounds = recent_rounds(node.chain.tree, node.key.account)
    text = f"Outcomes of this node's last {RECENT_ROUNDS} attempts at learning rounds, per open task"
    yield _labelled("recent_learning_rounds", text, "outcome", rounds)


def vital_signs(node: "Node", disk_use: Mapping[str, Mapping[str, int]]) -> Iterator[Metric]:
    """All metrics of one moment, for the owner."""
    yield from basic_signs(node, is_owner=True)
    parts = {name: used["bytes"] for name, used in disk_use.items()}
    yield _labelled("home_bytes", "Disk usage of each part of the home", "part", parts)
    failures = GaugeMetricFamily("bflnode_duty_failures", "Consecutive failures of a duty", labels=["duty", "task"])
    for failure in node.duty_runner.failures.all():
        failures.add_metric([failure.duty, (failure.task or b"").hex()], failure.count)
    yield failures


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"bflnode_{name}", text, float(value))


def _labelled(name: str, text: str, label: str, values: Mapping[str, float]) -> Metric:
    gauge = GaugeMetricFamily(f"bflnode_{name}", text, labels=[label])
    for key, value in values.items():
        gauge.add_metric([key], float(value))
    return gauge


def _readiness(node: "Node", is_owner: bool) -> Iterator[Metric]:
    facts = node.watch.facts()
    causes = {finding.cause for finding in node.watch.look(is_owner=False)}
    yield _gauge("ready", "1 while the node is healthy, as reported by `/readyz`", not causes)
    problems = {cause.value: cause in causes for cause in Cause}
    yield _labelled(
        "problem", "1 for each active problem, labelled with its cause in `bflnode health`", "cause", problems
    )
    warned = {finding.cause for finding in node.watch.warnings(is_owner=is_owner)}
    warnings = {cause.value: cause in warned for cause in Cause if is_owner or cause not in OWNER_ONLY}
    yield _labelled("warning", "1 for each warning of `bflnode health`, labelled with its cause", "cause", warnings)
    # Blocks record who is absent, so during a halt only the health check knows.
    state, missing = node.chain.tree, missing_stake(facts) if Cause.NO_QUORUM in causes else 0
    share = (missing or current_validators(state).weight_of(validators_away(state))) / facts.total_stake
    yield _gauge("stake_away_ratio", "Stake of offline validators; the chain halts at one third", share)
    yield _gauge("head_age_seconds", "Time since the last block, by this machine's clock", -facts.date_ahead_ms / 1000)
    yield _gauge("block_late_seconds", "Time by which the next block is overdue", facts.late_s)
    clock_s = node.watch.clock_offset_ms / 1000
    yield _gauge(
        "clock_offset_seconds",
        "Clock skew: this machine's clock minus the median of the other validators' clocks",
        clock_s,
    )
    yield _gauge("clock_tolerance_seconds", "Maximum clock skew that this chain tolerates", facts.tolerance_ms / 1000)


def _stake(node: "Node") -> Iterator[Metric]:
    state, account, parameters = node.chain.tree, node.key.account, node.chain.genesis.parameters
    standings = {name.value: name is validator_status(state, account) for name in ValidatorStatus}
    yield _labelled("standing", "1 for the current validator status of this node's account", "standing", standings)
    own = [member for member in current_attendance(state).members if member.account == account]
    missed, away_ms = (own[0].count, own[0].away_ms) if own else (0, 0)
    yield _gauge(
        "missed_commits", f"Commits that this validator missed among the last {parameters.attendance_window}", missed
    )
    yield _gauge(
        "missed_commits_to_jail",
        "Missed commits at which a validator is jailed, if the absence limit is also reached",
        parameters.missed_to_jail,
    )
    yield _gauge("absent_seconds", "Time for which this validator has been absent from commits", away_ms / 1000)
    yield _gauge(
        "absent_seconds_to_jail",
        "Absence at which a validator is jailed, if the missed commit limit is also reached",
        parameters.jail_ms / 1000,
    )
    slashed = sum(offence.slashed for _, offence in OFFENCES.scan(state, account))
    yield _gauge("slashed_microtokens", "Stake slashed for double-signing or an invalid aggregation", slashed)


def _memory() -> Iterator[Metric]:
    """Of the machine or of a cgroup, whichever runs out first; that of the process is in Prometheus' own metrics."""
    if limits := memory_limits(MEMORY):
        memory = min(limits, key=lambda limit: limit.available_bytes)
        yield _gauge("memory_available_bytes", "Available memory of the machine or container", memory.available_bytes)
        yield _gauge("memory_size_bytes", "Total memory of the machine, or the container's limit", memory.size_bytes)


def recent_rounds(state: StateReader, account: AccountId) -> dict[str, int]:
    """How a client's last attempts ended: included, left out, or void for all.

    Each count is the highest among its open tasks, so that a quick task cannot hide the failures of a slow one.
    """
    found: Counter[str] = Counter()
    for task in open_tasks(state):
        if is_learning(task) and (is_enrolled(state, task.id, account) or was_expelled(state, task, account)):
            found |= Counter(islice(_outcomes(state, task, account), RECENT_ROUNDS))
    return {outcome: found[outcome] for outcome in ("included", "left_out", "void")}


def _outcomes(state: StateReader, task: Task, account: AccountId) -> Iterable[str]:
    """Newest first. Only a round's last attempt is archived; its number says how many were void before it."""
    yield from repeat("void", task.slot.attempt)
    for number in range(task.round - 1, 0, -1)[:RECENT_ROUNDS]:
        settled = SETTLED.get(state, settled_key(task.id, number))
        if settled is not None and any(client.account == account for client in settled.clients):
            yield _outcome(settled, account)
            yield from repeat("void", settled.slot.attempt)


def _outcome(settled: SettledRound, account: AccountId) -> str:
    if settled.aggregation is None:
        return "void"
    is_included = any(settled.clients[place].account == account for place in settled.included)
    return "included" if is_included else "left_out"
