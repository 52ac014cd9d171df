"""Upgrades the chain of a testnet that an earlier version created. Its folder has the keys of the founding nodes."""

import shlex
from collections.abc import Callable, Sequence

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.quorum import is_quorum
from bflnode.consensus.chain.transaction import Upgrade, sign_transaction
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import ChainId
from bflnode.node.actions.sending import submit
from bflnode.node.api import chain_types
from bflnode.node.api.errors import QuestionError
from bflnode.node.config.home import HomeError
from bflnode.node.membership.decisions.upgrades import approve
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.support.formatting import listed

from .folder import Testnet
from .task_series import is_endless

VALID_BLOCKS = 100_000
"""The upgrade is sent at once, but the node that it is sent to may still be far behind the others."""


def upgrade_chain(testnet: Testnet, report: Callable[[str], object]) -> None:
    """Bring a running testnet to the latest edition, and report that or why it failed. Silent if it has that edition.

    Only the testnet's own nodes sign. If guests have too many votes for that, the upgrade is left to the members.

    Raises:
        QuestionError: the first node does not answer, or runs an older version.
    """
    folder = shlex.quote(str(testnet.directory))
    with open_reader(testnet.homes[0]) as reader:
        chain = reader.edition()
        if chain["edition"] >= LATEST_EDITION:
            return
        outdated = [task["number"] for task in reader.tasks() if task.get("is_outdated")]
        unchanged = f"The chain keeps edition {chain['edition']}, which takes no new task"
        unchanged += " and does not train its outdated ones" * bool(outdated)
        if not _has_quorum(testnet, chain):
            report(
                f"{unchanged}: guests have a third of its votes or stake. Upgrade it together with them: see "
                f"`bflnode chain upgrade status --home {folder}`."
            )
            return
        try:
            _send_upgrade(testnet, chain, reader)
        except (HomeError, QuestionError) as error:
            if reader.edition()["edition"] < LATEST_EDITION:  # else a node that lagged has just got an earlier upgrade
                report(f"{unchanged}: {error}. `bflnode testnet up {folder}` tries again.")
                return
    guests = " A guest with an older version stops at this block until it is updated."
    report(
        f"Upgraded the chain from edition {chain['edition']} to {LATEST_EDITION}, which new tasks need."
        + _ended_text(testnet, outdated)
        + guests * bool(testnet.guests or testnet.options.address)
    )


def _ended_text(testnet: Testnet, numbers: Sequence[int]) -> str:
    """The outdated tasks that the upgrade ends, and the way to continue; empty without any."""
    if not numbers:
        return ""
    subject = f"tasks {listed(numbers)}" if numbers[1:] else f"task {numbers[0]}"
    command = f"bflnode task publish {numbers[0]} --home {shlex.quote(str(testnet.directory))}"
    continues = testnet.options.repeats or is_endless(testnet.options)
    step = "The series continues" if continues else f"`{command}` publishes a task again"
    return f" That ends the outdated {subject}, whose finished rounds and models stay. {step} with today's terms."


def _has_quorum(testnet: Testnet, chain: chain_types.Edition) -> bool:
    """Whether the testnet's own nodes can approve an upgrade, and make blocks even if every guest stops at it."""
    own = {account_text(home.load_account()) for home in testnet.homes}
    stake = sum(one["stake"] for one in chain["validators"] if one["account"] in own)
    members = [one["account"] for one in chain.get("members") or ()]
    has_votes = not members or is_quorum(len(own.intersection(members)), len(members))
    return has_votes and is_quorum(stake, chain["stake"])


def _send_upgrade(testnet: Testnet, chain: chain_types.Edition, reader: Reader) -> None:
    chain_id, last_height = ChainId(bytes.fromhex(chain["chain_id"])), chain["height"] + VALID_BLOCKS
    voters = {one["account"] for one in chain.get("members") or chain["validators"]}
    keys = [home.load_account_key() for home in testnet.homes if account_text(home.load_account()) in voters]
    keys.sort(key=lambda key: key.account)
    approvals = tuple(approve(key, chain_id, LATEST_EDITION, last_height).approval for key in keys)
    body = Upgrade(LATEST_EDITION, last_height, approvals)
    submit(reader, sign_transaction(testnet.homes[0].load_account_key(), chain_id, body))
