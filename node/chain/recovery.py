"""What a node does at its start about a home that lost something: a damaged chain, a signer's log that is gone.

A damaged chain is moved aside, never repaired, and fetched from peers anew; the signer's log stays and keeps this key
from voting on heights that it has voted on. Without its log, a node cannot know how far the chain had come: see
`LostHistory`. An old copy of a log that was put back shows later, when a block comes that this key has signed: see
`why_silent`.
"""

import logging
from pathlib import Path

from bflnode.consensus.chain.block import Vote
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import current_validators
from bflnode.consensus.tendermint.messages import MAX_HEIGHT, Step
from bflnode.node.config.home import Home
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.durable import is_present, matching_paths, sync_folder, write_durably
from bflnode.storage.errors import CorruptStore, disk_errors, from_os_error
from bflnode.storage.signer_wal import SignerWal
from bflnode.storage.unfinished_write import drop_unfinished_write

from .live import Chain
from .rollback import ROLLED_BACK
from .stored import has_opened_wal, has_store, open_store

_log = logging.getLogger(__name__)

MAX_ASIDE = 3
"""Damaged chains that are kept beside the new one: a disk that damages more than that must be looked at by a person."""


def open_chain(home: Home, account: AccountId) -> ChainStore:
    """The chain of a home, checked as a whole; a damaged one is moved aside and begun anew. The home's lock is held.

    Raises:
        HomeError: it is of another chain.
        CorruptStore: it is damaged and isn't moved aside, because nobody else may have it, or for the fourth time.
        StorageError: the disk is at fault, or not mounted.
    """
    if not has_store(home, may_refill=True) and has_opened_wal(home):
        _log.warning(
            "the chain %s is missing, although this node has run: it is fetched from peers again. If no peer has it, "
            "stop the node, and put the old folder in place of the new one or run `bflnode chain import`",
            home.chain,
        )
    try:
        return _open_checked(home)
    except CorruptStore as damage:
        if (height := drop_unfinished_write(home.chain, home.signer_wal)) is not None:
            _log.warning("block %d was only partly written, as after a power cut: the signer WAL still has it", height)
            return _open_checked(home)
        _require_others(home, account, damage)
        aside = _move_aside(home.chain, damage)
        _log.error(
            "the chain is damaged: %s: %s. It was moved aside to %s and is fetched from peers again; the signer WAL "
            "is kept, so this node doesn't vote until it reaches its previous height. Remove %s once the node is "
            "healthy",
            *(damage.path, damage.cause, aside, aside.name),
        )
    return _open_checked(home)


def _open_checked(home: Home) -> ChainStore:
    store = open_store(home, may_refill=True)
    try:
        store.check()
    except BaseException:
        store.close()
        raise
    return store


def _require_others(home: Home, account: AccountId, damage: CorruptStore) -> None:
    """Refuse to begin anew where no other validator has the chain, once it was whole: then the log was begun."""
    validators = [entry.account for entry in home.load_genesis().validators]
    has_begun = is_present(home.signer_wal) and home.signer_wal.stat().st_size > 0
    if validators == [account] and has_begun:
        remedy = (
            "This node is the chain's only validator, so there may be no other copy: restore this folder from a "
            "backup that has the last block, or fetch it from a non-validator node: move this folder aside, keep the "
            "signer WAL, and start"
        )
        raise CorruptStore(damage.path, damage.cause, remedy) from damage


def _move_aside(path: Path, damage: CorruptStore) -> Path:
    """Rename a damaged store so that it is out of the way and nothing of it is lost."""
    candidates = [path.with_name(f"{path.name}.damaged-{number}") for number in range(1, MAX_ASIDE + 1)]
    aside = next((candidate for candidate in candidates if not candidate.exists()), None)
    if aside is None:
        remedy = (
            f"{MAX_ASIDE} damaged chains have already been moved aside: check this disk and its memory, then remove "
            f"{path.parent / (path.name + '.damaged-*')} and start again"
        )
        raise CorruptStore(path, damage.cause, remedy) from damage
    try:
        path.rename(aside)
        sync_folder(path.parent)
    except OSError as error:
        raise from_os_error(path, "moving the damaged chain aside", error) from error
    return aside


class LostHistory:
    """Keeps a key without a signer WAL from voting until the network has finalised a block without it.

    The node's chain may be any old prefix, in which this key, alone or with other restored keys, is still a quorum.
    Peers' heights prove nothing, since peers may be restored too. But more than two thirds of the stake signed each old
    block, and those keys all stay silent at the height after it, so restored nodes cannot extend an old prefix.

    The WAL stays empty meanwhile: a restart waits again, and the operator can still override the wait.
    """

    def __init__(self, wal: SignerWal, height: int) -> None:
        """For a node that starts with `height` blocks."""
        self.is_over = False
        self._wal = wal
        self._height = height

    def note(self, height: int, signed: Vote | None) -> None:
        """Take the chain's height and the key's last known precommit, and begin the WAL if the wait is over.

        Raises:
            StorageError: the disk is at fault.
        """
        if not self.is_over and height > self._height and (signed is None or signed.height < height):
            self._wal.abstain(self._height + 1)
            self.is_over = True

    def why_silent(self) -> str | None:
        """The reason and the remedy; None once the wait is over."""
        if self.is_over:
            return None
        return (
            f"the signer WAL {self._wal.path} is missing or empty, as after a restore, so a vote could fork the chain. "
            "The node votes once its peers have finalised a block without it. If they cannot, or if the network has "
            "never run, check that no member has a later block (`bflnode chain head`) and that no other node has this "
            "key, then start once with BFLNODE_SIGNING__NEW_LOG=vote"
        )


def mark_unstarted_home(home: Home) -> None:
    """Add the first-start file to a home that 0.3.0 or earlier made and nobody has started. Call before the WAL opens.

    `init` made the journal's folder before it wrote the genesis; in a restored home the folder is the newer one.

    Raises:
        StorageError: the disk is at fault.
    """
    traces = (
        *matching_paths(home.signer_wal.parent, f"{home.signer_wal.name}*"),
        home.address_book_file,
        home.first_start_file,
    )
    if any(map(is_present, traces)) or not home.rounds.is_dir():
        return
    with disk_errors(home.first_start_file, "marking a new home"):
        if home.rounds.stat().st_mtime_ns < home.genesis_file.stat().st_mtime_ns:
            write_durably(home.first_start_file, b"")


def resume_signing(
    home: Home, wal: SignerWal, chain: Chain, account: AccountId, *, votes_anyway: bool
) -> LostHistory | None:
    """Prepare the signer WAL at a node's start; return the wait if the key's signing history is unknown.

    Raises:
        StorageError: the disk is at fault.
    """
    validators = current_validators(chain.tree).accounts
    # In a new home with imported blocks, a key among several validators may have come with them.
    is_new = home.first_start_file.exists() and (
        chain.height == 0 or account not in validators or validators == (account,)
    )
    is_lost = wal.mark == (0, 0, Step.PROPOSE) and not (is_new or votes_anyway)
    if not is_lost:
        begin_log(wal, chain, account, votes_anyway=votes_anyway)
    if is_present(home.first_start_file):
        with disk_errors(home.first_start_file, "recording the first start"):
            home.first_start_file.unlink()
            sync_folder(home.first_start_file.parent)
    return LostHistory(wal, chain.height) if is_lost else None


def begin_log(wal: SignerWal, chain: Chain, account: AccountId, *, votes_anyway: bool) -> None:
    """Say in a new signer's log from which height on it knows what this key signs.

    That is the next height, or, where the key may have voted on that one, the height after it. A node that is killed
    before its first signature finds a log that is begun, and needn't be silent. Where the key is the only validator's
    nobody else can go on, so it signs for the next height, also with an old copy of its log. Nodes call this through
    `resume_signing`, which first rules out a restored home.

    Args:
        wal: the signer's log.
        chain: the chain.
        account: of this node.
        votes_anyway: the operator knows that this key has signed nothing for the next height.

    Raises:
        StorageError: the disk is at fault.
    """
    validators = current_validators(chain.tree).accounts
    if votes_anyway or validators == (account,):
        wal.abstain(chain.height)
    elif wal.is_new:
        may_have_signed = chain.height > 0 and account in validators
        if may_have_signed:
            _log.warning(
                "the signer WAL %s is new, and this key's signing history is lost: this node doesn't vote on height "
                "%d. If all validators lost their WALs, start them with BFLNODE_SIGNING__NEW_LOG=vote",
                *(wal.path, chain.height + 1),
            )
        wal.abstain(chain.height + may_have_signed)


WATCHED_BLOCKS = 3
"""Blocks without a signature after which a key isn't taken to be in use elsewhere: a busy process misses one or two."""

WATCHED_PART = 2
"""And half of the time in no commit that leads to jail must have passed: two processes with one key keep each other
from being heard for a while."""


def why_silent(wal: SignerWal, height: int, signed: Vote | None, *, is_absent: bool = True) -> str | None:
    """Why a validator's key must not sign at a height, in words; None if the signer's log goes along with it.

    Where the chain was lost and the log was not, the log has signed later heights and forgotten this one: the node
    follows the others without a vote until it is there again. Where one of the last blocks has a signature of this key
    that the log lacks, the log is an old copy, or another process signs with the key: either may have voted on this
    height.

    Args:
        wal: the signer's log.
        height: the height after the last block.
        signed: the key's last precommit for a final block, where it is known.
        is_absent: whether the key has been in no commit for so long that nobody uses it elsewhere.
    """
    signed_height = wal.mark[0]
    if signed_height == MAX_HEIGHT:
        return "this key has left the chain by `found --continue`: run `bflnode join` with the new genesis"
    if signed_height > height:
        return (
            f"this key has signed up to height {signed_height}, but the chain here ends with block {height - 1}: it "
            "votes once it has the blocks between. If no peer has them, stop the node and run `bflnode chain import` "
            f"with a backup, or with each file that a rollback has saved in {wal.path.with_name(ROLLED_BACK)}, lowest "
            "heights first"
        )
    if signed_height == height and not wal.records(height):
        return f"this key has signed up to height {signed_height} before: it votes on the next one"
    is_recent = signed is not None and (height <= signed.height + WATCHED_BLOCKS or not is_absent)
    if signed is not None and is_recent and wal.mark < (signed.height, signed.round, Step.PRECOMMIT):
        return (
            f"this key has signed height {signed.height} and the signer WAL {wal.path} has no record of it: the WAL "
            "is new, an old copy, or another process signs with this key; if so, stop one of the two. If the network "
            "cannot continue without this vote, start with BFLNODE_SIGNING__NEW_LOG=vote"
        )
    return None
