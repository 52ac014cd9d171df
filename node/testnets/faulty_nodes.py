"""Testnet nodes that send oversized updates, and the report on how the network treated them."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.codec.types import AccountId, Amount
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.rounds.screening import verdicts_of
from bflnode.consensus.store.tables import PARTICIPANTS, all_tasks, participant_key
from bflnode.consensus.store.tree import StateReader
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.settings import change_settings
from bflnode.node.task_profile import profile_of

from .earnings import earnings_of
from .folder import Testnet

_log = logging.getLogger(__name__)

UPDATE_SCALE = 100.0
"""Without the screen, one such node ruins every model."""


@dataclass(frozen=True, slots=True)
class ScreeningLine:
    """The screen's verdicts on a node's updates.

    Attributes:
        node: its name.
        is_faulty: whether `--faulty` chose it.
        screened: the number of its updates that were screened.
        left_out: the number that entered no model.
        disagreeing: the number that failed the agreement test.
        pay: for its updates, in micro-tokens.
        is_barred: whether the testnet's first task has expelled it. A bar from later tasks is part of its reputation.
        outlying_statistics: the number of its updates with BatchNorm statistics far from the other nodes'.
        failed_label_checks: the number of rounds in which it failed the label check.
    """

    node: str
    is_faulty: bool
    screened: int
    left_out: int
    disagreeing: int
    pay: Amount
    is_barred: bool
    outlying_statistics: int = 0
    failed_label_checks: int = 0


def make_faulty(homes: Sequence[Home], count: int) -> None:
    """Configure the last homes to multiply their updates.

    Raises:
        HomeError: the task has no model updates, or the honest nodes would be no majority.
    """
    if not count:
        return
    profile = profile_of(homes[0].load_genesis().tasks[0])
    if not (profile.trains_locally or profile.scales_sums):
        raise HomeError(
            "--faulty changes model updates, but this task's sites send sums: leave it out, or train a linear "
            "classifier with --solver gradient"
        )
    most = (len(homes) - 1) // 2
    if count > most:
        raise HomeError(f"most nodes must be honest: with {len(homes)} nodes, lower --faulty to {most}")
    if profile.scales_sums:
        _log.warning(
            "Warning: sums are not screened, so this trial shows the damage that faulty nodes do. To see update "
            "screening, train a linear classifier with --solver gradient."
        )
    for home in homes[-count:]:
        change_settings(home, {"training": {"update_scale": UPDATE_SCALE}})


def faulty_names(testnet: Testnet) -> tuple[str, ...]:
    """The nodes that `make_faulty` has configured."""
    options = testnet.options
    return testnet.nodes[options.nodes - options.faulty : options.nodes]


def screening_lines(
    testnet: Testnet, state: StateReader, settled: Sequence[SettledRound], names: Mapping[AccountId, str]
) -> tuple[ScreeningLine, ...]:
    """A line for each node that was made faulty, or whose updates the screen left out or named."""
    verdicts = [
        (record.clients[position].account, update)
        for record in settled
        for position, update in verdicts_of(record).items()
    ]
    task, lines = all_tasks(state)[0], []
    for account, name in names.items():
        updates = [update for sender, update in verdicts if sender == account]
        earnings = earnings_of(state, settled, account)
        known = PARTICIPANTS.get(state, participant_key(task.id, account))
        line = ScreeningLine(
            node=name,
            is_faulty=name in faulty_names(testnet),
            screened=len(updates),
            left_out=sum(not update.is_accepted for update in updates),
            disagreeing=sum(update.disagrees for update in updates),
            pay=earnings.rounds + earnings.worth,
            is_barred=is_expelled(known),
            outlying_statistics=sum(update.has_outlying_statistics for update in updates),
            failed_label_checks=sum(update.fails_label_check for update in updates),
        )
        if line.is_faulty or any(update.is_suspect for update in updates):
            lines.append(line)
    return tuple(lines)
