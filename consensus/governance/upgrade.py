"""How a running chain comes to the corrected rules of a later edition: more than 2/3 of the `votes` sign.

What belongs here: when an UPGRADE is valid, and what it changes. Which edition has which rules is in `edition`; a block
follows its parent's state, so the new rules hold from the next block on.
"""

from collections.abc import Iterable
from itertools import pairwise

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.task import STOPPABLE
from bflnode.consensus.chain.transaction import Approval, Upgrade
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.keys import verify
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import ChainId
from bflnode.consensus.economy.repetition import repeat_task
from bflnode.consensus.economy.scheduling import index_tasks, open_tasks
from bflnode.consensus.state.tables import EDITION, Edition, current_edition
from bflnode.consensus.state.workspace import EventKind, Workspace

from .succession import stop_task
from .votes import tally, upgrade_votes

_REINDEXING_EDITION = 3
"""An upgrade to exactly this edition rebuilds an existing task index, resetting its time and the order of ended tasks.
Existing chains have the result in their state roots, so replay must repeat it."""


def upgrade(work: Workspace, body: Upgrade) -> None:
    """Give the chain a later edition.

    Raises:
        Rejection: DUPLICATE (it has that edition, or a later one), UNSUPPORTED (this version doesn't know it), EXPIRED,
            MALFORMED (accounts don't ascend), NO_QUORUM, BAD_SIGNATURE.
    """
    present = current_edition(work.view)
    if body.edition <= present:
        raise Rejection(Reason.DUPLICATE, edition=body.edition, present=present)
    if body.edition > LATEST_EDITION:
        advice = "update bflnode to follow this chain"
        raise Rejection(Reason.UNSUPPORTED, edition=body.edition, known=LATEST_EDITION, advice=advice)
    if work.context.height > body.last_height:
        raise Rejection(Reason.EXPIRED, last_height=body.last_height, height=work.context.height)
    accounts = [approval.account for approval in body.approvals]
    if any(second <= first for first, second in pairwise(accounts)):
        raise Rejection(Reason.MALFORMED, fault="the accounts of approvals are not in ascending order")
    weight, total = tally(upgrade_votes(work.view), accounts)
    if not is_quorum(weight, total):
        raise Rejection(Reason.NO_QUORUM, stake=weight, total=total)
    verify_approvals(work.genesis.chain_id, body.edition, body.last_height, body.approvals)
    EDITION.put(work.view, Edition(body.edition))
    _migrate(work, present, body.edition)
    work.note(EventKind.UPGRADED, detail=f"edition {body.edition}")


def _migrate(work: Workspace, present: int, edition: int) -> None:
    """Prepare the state for each rule that the upgrade turns on."""
    before, after = rules_of(present), rules_of(edition)
    if (after.has_contracts and not before.has_contracts) or edition == _REINDEXING_EDITION:
        index_tasks(work.view)
    if after.ends_outdated_tasks and not before.ends_outdated_tasks:
        _end_outdated_tasks(work)


def _end_outdated_tasks(work: Workspace) -> None:
    """Stop each outdated task as a decision would, except that a series continues."""
    for task in open_tasks(work.view):
        if task.status in STOPPABLE and is_outdated(task):
            stop_task(work, task.id, "the upgrade ends outdated tasks")
            if task.repeats and not task.is_cancelled:
                repeat_task(work, task)


def verify_approvals(chain_id: ChainId, edition: int, last_height: int, approvals: Iterable[Approval]) -> None:
    """Check the signatures of approvals.

    Raises:
        Rejection: BAD_SIGNATURE.
    """
    payload = upgrade_payload(edition, last_height)
    for approval in approvals:
        verify(approval.account, "upgrade", chain_id, payload, approval.signature)


def upgrade_payload(edition: int, last_height: int) -> bytes:
    """The payload of a voter's approval, signed with the kind "upgrade"."""
    return encode((edition, last_height))
