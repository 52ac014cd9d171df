"""How far a block's header time advances the clock of a round or a task."""

from .workspace import Workspace


def passed_ms(work: Workspace, header_ms: int, wait_ms: int) -> int:
    """How far this block moves a clock: what has passed since the last one, `max_step_ms` at most.

    A block was due by the deadline, and after `max_step_ms` anyway. If none came, the chain stood still or somebody's
    clock was set: nobody knows what has really passed, and nobody had a chance to act.

    Args:
        work: of the block.
        header_ms: header time of the last block that moved the clock.
        wait_ms: how far off the deadline was then.
    """
    parameters = work.genesis.parameters
    step_ms = work.context.time_ms - header_ms
    due_ms = min(parameters.max_step_ms, wait_ms)
    if work.rules.discounts_jumps and step_ms > due_ms + leeway_ms(work):
        step_ms = leeway_ms(work)
    return min(step_ms, parameters.max_step_ms)


def leeway_ms(work: Workspace) -> int:
    """How far header time may be off: by a leader's clock, and a round of agreement without a proposal."""
    return work.genesis.parameters.clock_tolerance_ms + work.genesis.parameters.propose_timeout_ms
