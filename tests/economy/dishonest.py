"""A dishonest node, as a process of the fork server: like any, but for the duties that its cheat answers otherwise.

What cheats do is in `cheats`.
"""

import logging
from collections.abc import Mapping, Sequence

from bflnode.consensus.chain.transaction import Body
from bflnode.consensus.rounds.duties import Duty, Train
from bflnode.node import daemon
from bflnode.node.duties.runner import DutyRunner

from .account import Account, Answer
from .cheats import CHEATS

_log = logging.getLogger(__name__)


def cheat_with(answers: Mapping[type[Duty], Answer]) -> None:
    """Have this process' node answer some duties dishonestly."""
    honest, accounts = DutyRunner._do, dict[DutyRunner, Account]()

    async def answer(participant: DutyRunner, duty: Duty) -> Body:
        account = accounts.setdefault(participant, Account(participant, lambda duty: honest(participant, duty)))
        cheat = answers.get(type(duty))
        is_done = isinstance(duty, Train) and (duty.slot.task, duty.slot.number) in account.has_cheated
        if cheat is None or is_done:
            return await honest(participant, duty)
        _log.warning("%s is answered dishonestly", type(duty).__name__)
        return await cheat(account, duty)

    DutyRunner._do = answer  # type: ignore[method-assign]  # the dishonest part


def main(arguments: Sequence[str]) -> int:
    """Run a node that cheats in a way of `CHEATS`, at a home."""
    cheat, home = arguments
    cheat_with(CHEATS[cheat])
    return daemon.main([home])
