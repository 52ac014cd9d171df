"""Decisions on the harness."""

from collections.abc import Iterable
from dataclasses import replace

from bflnode.consensus.chain.transaction import Action, ActionKind, Approval, Decide, Transaction
from bflnode.consensus.governance.decisions import decision_payload
from bflnode.consensus.governance.votes import electorate
from bflnode.consensus.state.membership import governance
from tests.consensus.harness import Harness
from tests.consensus.setups import make_keys

RETIRE = Action(ActionKind.RETIRE_ADMISSION)


def new_actor(harness: Harness) -> int:
    """Give the harness a key without an account."""
    harness.keys = (*harness.keys, *make_keys(1, f"new {len(harness.keys)}"))
    return len(harness.keys) - 1


def decision(harness: Harness, *actions: Action, by: Iterable[int] | None = None, **fields: int) -> Transaction:
    """The next DECIDE, approved by these actors; by default by the whole electorate."""
    body = replace(Decide(governance(harness.tree).decisions + 1, harness.height + 100, actions), **fields)
    keys = [harness.keys[actor] for actor in by or map(harness.actor, electorate(harness.tree))]
    approvals = tuple(
        Approval(key.account, key.sign("decide", harness.genesis.chain_id, decision_payload(body)))
        for key in sorted(keys, key=lambda key: key.account)
    )
    return harness.sign(keys[0], replace(body, approvals=approvals))


def member(harness: Harness, actor: int, stake: int = 0) -> Action:
    return Action(ActionKind.ADD_MEMBER, harness.account(actor), stake, f"site{actor}")


def grant(harness: Harness, actor: int, amount: int) -> Action:
    return Action(ActionKind.GRANT, harness.account(actor), amount)


def removal(harness: Harness, actor: int, heir: int | None = None) -> Action:
    if heir is None:
        return Action(ActionKind.REMOVE_MEMBER, harness.account(actor))
    return Action(ActionKind.REPLACE_KEY, harness.account(actor), heir=harness.account(heir))


def replace_key(harness: Harness, actor: int) -> int:
    """Replace an actor's key, and return the heir."""
    heir = new_actor(harness)
    harness.block(decision(harness, removal(harness, actor, heir)))
    return heir
