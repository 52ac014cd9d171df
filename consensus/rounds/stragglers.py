"""How long a phase of a learning round stays open: its whole time, or less once there are enough without stragglers.

That a phase ends at its deadline, and at once when nobody is missing, is said in `phases`. A masked REVEAL is never
shortened, because its `fewest_clients` are all that committed.
"""

from collections.abc import Callable
from statistics import median_low

from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.task import PATIENCE, PATIENCE_WITH_MANY, SLOWEST, LearningRound, Phase, RoundClient
from bflnode.consensus.chain.terms import is_masked
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.state.clock import leeway_ms, passed_ms
from bflnode.consensus.state.workspace import EventKind, Workspace

from .copies import find_copies

SLOW_LINK_BYTES_PER_MS = 400
"""Payload of a link of 4 Mbit/s."""

MAX_DOWNLOAD_MS = 120_000
"""The most that a dead client's download adds to a round. Tasks with larger models state their links."""


def step_ms(work: Workspace, current: LearningRound) -> int:
    """How far this block moves the round's clock."""
    return passed_ms(work, current.header_ms, current.deadline_ms - current.clock_ms)


def restart(work: Workspace, current: LearningRound) -> None:
    """Give the phase its whole time from now on."""
    work.put_round(
        replace(
            current,
            opened_ms=current.clock_ms,
            deadline_ms=current.clock_ms + _whole_ms(work, current),
            is_extended=False,
            is_in_grace=False,
        )
    )


def extend(work: Workspace, current: LearningRound) -> None:
    """Give the phase its time once more."""
    work.put_round(replace(current, deadline_ms=current.clock_ms + _whole_ms(work, current), is_extended=True))
    work.note(EventKind.PHASE_EXTENDED, current.slot, current.phase.name)


def _whole_ms(work: Workspace, current: LearningRound) -> int:
    """How long the phase lasts if nothing ends it sooner."""
    task = work.task(current.slot.task)
    deadlines = task.specification.deadlines
    # The failover delay does not grow, so a dead aggregator is replaced as quickly as in the first attempt.
    factor = 2**task.attempt if work.rules.doubles_retry_deadlines else 1
    return {
        Phase.COMMIT: deadlines.commit_ms,
        Phase.REVEAL: deadlines.reveal_ms,
        Phase.AVAILABLE: deadlines.available_ms,
        Phase.AGGREGATE: factor * deadlines.aggregate_ms,
        Phase.ATTEST: factor * deadlines.attest_ms,
    }[current.phase]


def have_most_acted(work: Workspace, current: LearningRound, has_acted: Callable[[RoundClient], bool]) -> bool:
    """Whether more than 2/3 of the clients that the phase waits for have acted, and enough for the next phase."""
    awaited = [client for client in current.clients if client.is_candidate]
    acted = [client for client in awaited if has_acted(client)]
    if not work.rules.waits_by_heads:
        return is_quorum(sum(client.samples for client in acted), sum(client.samples for client in awaited))
    own = len(acted) - len(find_copies(work, current))
    return is_quorum(len(acted), len(awaited)) and own >= fewest_clients(work, current)


def have_enough_committed(work: Workspace, current: LearningRound) -> bool:
    """Whether a learning round could go on without all whose COMMIT is missing, however many they are."""
    committed = sum(client.committed is not None for client in current.clients)
    return work.rules.waits_by_heads and committed >= fewest_clients(work, current)


def fewest_clients(work: Workspace, current: LearningRound) -> int:
    """How many clients the phase that runs has to leave.

    A contract asks for its requester's number while models are secret. Afterwards one is enough: else a silent friend
    of the requester could void rounds whose models it has. Masks cancel only over all who committed.
    """
    task = work.task(current.slot.task)
    if is_masked(task.terms) and current.phase is not Phase.COMMIT:
        return sum(client.committed is not None for client in current.clients)
    return task.fewest_clients if task.terms is None or current.phase is Phase.COMMIT else 1


def shorten(work: Workspace, current: LearningRound) -> None:
    """Bring the deadline forward to the end of a grace period, or of the time that who is missing usually needs."""
    if current.is_in_grace and not work.rules.waits_by_heads:
        return
    terms = work.task(current.slot.task).terms
    if terms is not None and terms.waits_for_all and current.phase <= Phase.REVEAL:
        return
    end_ms = current.clock_ms + _grace_ms(work, current)
    if work.rules.waits_by_heads:
        end_ms = max(end_ms, _awaited_until_ms(work, current), current.clock_ms + _download_ms(work, current))
        if end_ms >= current.deadline_ms:
            return
    work.put_round(replace(current, is_in_grace=True, deadline_ms=min(current.deadline_ms, end_ms)))
    if not current.is_in_grace:
        work.note(EventKind.GRACE_STARTED, current.slot, current.phase.name)


def _grace_ms(work: Workspace, current: LearningRound) -> int:
    """As long as the task says; on corrected chains no shorter than what header time may be off."""
    deadlines = work.task(current.slot.task).specification.deadlines
    elapsed_ms = current.clock_ms - current.opened_ms
    grace_ms = max(deadlines.grace_floor_ms, elapsed_ms * deadlines.grace_permille // 1000)
    return max(grace_ms, leeway_ms(work)) if work.rules.waits_by_heads else grace_ms


def _download_ms(work: Workspace, current: LearningRound) -> int:
    """The time for a slow download of the round's model. A client's last pace may not include any download."""
    if not work.rules.waits_for_downloads or current.phase is not Phase.COMMIT:
        return 0
    if not any(client.is_candidate and client.committed is None and client.patience_ms for client in current.clients):
        return 0
    return min(MAX_DOWNLOAD_MS, work.task(current.slot.task).specification.model_bytes // SLOW_LINK_BYTES_PER_MS)


def _awaited_until_ms(work: Workspace, current: LearningRound) -> int:
    """When the last client whose COMMIT is missing has had its time, by its own pace and by that of most others."""
    if current.phase is not Phase.COMMIT:
        return 0
    missing = [client for client in current.clients if client.is_candidate and client.committed is None]
    if have_most_acted(work, current, lambda client: client.committed is not None):
        waits_ms = (min(client.patience_ms, _longest_wait_ms(work, current, client)) for client in missing)
    else:
        waits_ms = (client.patience_ms * PATIENCE_WITH_MANY // PATIENCE for client in missing)
    return current.opened_header_ms + max(waits_ms, default=0)


def _longest_wait_ms(work: Workspace, current: LearningRound, client: RoundClient) -> int:
    """`SLOWEST` times the time that most clients have needed, scaled up for a site with more samples than the median.

    A false count gains no more than the client's own time-out and the deadline allow.
    """
    wait_ms = SLOWEST * (current.clock_ms - current.opened_header_ms)
    if work.rules.waits_by_size:
        # The round's own counts are capped at a multiple of their median, which leaves the median as it is.
        median = median_low(one.samples for one in current.clients)
        wait_ms = wait_ms * max(client.registered, median) // median
    return max(wait_ms, work.genesis.parameters.max_step_ms)
