"""Admissions: decisions that only bring in new keys, and therefore need no fixed order.

Other decisions rely on their number against replay. An admission cannot apply twice, because each of its keys then has
an account or is barred permanently. It stays valid until a decision of another kind applies.
"""

from collections.abc import Callable, Sequence

from bflnode.consensus.chain.transaction import Action, ActionKind, Decide
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import DECISIONS, AppliedDecision, governance, is_removed
from bflnode.consensus.state.tables import ACCOUNTS
from bflnode.consensus.state.tree import StateReader

_FOR_NEWCOMERS = (ActionKind.GRANT, ActionKind.GIVE_VOTE, ActionKind.OFFER_STAKE, ActionKind.OFFER_VOTE)


def admits_only(actions: Sequence[Action], is_used: Callable[[AccountId], bool]) -> bool:
    """Whether actions only add unused keys, as members without stake or as heirs, and give them tokens and votes."""
    newcomers, recipients = set[AccountId](), set[AccountId]()
    for action in actions:
        if action.kind is ActionKind.ADD_MEMBER and not action.amount:
            newcomers.add(action.account)
        elif action.kind is ActionKind.REPLACE_KEY:
            newcomers.add(action.heir)
        elif action.kind in _FOR_NEWCOMERS:
            recipients.add(action.account)
        else:
            return False
    return bool(newcomers) and recipients <= newcomers and not any(map(is_used, newcomers))


def is_admission(reader: StateReader, actions: Sequence[Action]) -> bool:
    """`admits_only` in this state."""
    return admits_only(actions, lambda key: ACCOUNTS.get(reader, key) is not None or is_removed(reader, key))


def valid_number(reader: StateReader, body: Decide) -> int:
    """The lowest number, from the draft's own on, with which its actions can apply next."""
    number = governance(reader).decisions + 1
    if is_admission(reader, body.actions):
        while number > body.number and _may_precede(DECISIONS.get(reader, (number - 1).to_bytes(8, "big")), body):
            number -= 1
    return number


def _may_precede(applied: AppliedDecision | None, body: Decide) -> bool:
    """Only edition 7 marks admissions, so an upgrade revives no signature that had lapsed."""
    return applied is not None and applied.is_admission and _names(applied.actions).isdisjoint(_names(body.actions))


def _names(actions: Sequence[Action]) -> set[bytes]:
    """Case and spacing are folded in ASCII only, because Unicode's rules depend on Python's version."""
    return {b" ".join(action.name.encode().lower().split()) for action in actions if action.name}
