"""Moving a home to the chain that continues its halted one: consent, the signed genesis file, and the switch.

A founder signs the new chain id only after its signer WAL durably refuses every further height of the old chain. The
founders hold more than a third of the old voting stake, so once all have signed, the old chain has no quorum.

    HOME/data/previous/<old chain>/    a home with the old blocks, models, journal and closed WAL, and links to the rest

Functions raise `HomeError` or `StorageError`; callers hold the home's lock.
"""

import json
import os
import shutil
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.genesis import Genesis, Origin
from bflnode.consensus.codec.encoding import encode
from bflnode.consensus.codec.keys import account_text, parse_account, verify
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import AccountId, Signature
from bflnode.consensus.state.membership import DECISIONS, current_key
from bflnode.consensus.tendermint.messages import MAX_HEIGHT, ValidValue
from bflnode.node.chain.stored import open_store
from bflnode.node.config.account_names import Names, add_names
from bflnode.node.config.home import FOUNDING, Home, read_founded_genesis
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.journal import Journal
from bflnode.node.models.served_task import choice_file
from bflnode.node.privacy.accounting.history import import_history
from bflnode.node.privacy.accounting.recovery import charge_former_keys
from bflnode.node.privacy.context import ContextReader
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.support.formatting import listed, short
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present, sync_folder, write_durably
from bflnode.storage.errors import disk_errors
from bflnode.storage.signer_wal import SignerWal

from .continued_genesis import continued_genesis, require_third
from .founding_file import read_founding_file
from .genesis import FoundingError

CONSENTS = "consents"
"""The key of the founders' signatures in the `founding` part of a genesis file."""


@dataclass(frozen=True, slots=True)
class Continuation:
    """A continued genesis, the `founding` part of the old genesis file, and the founders' signatures so far."""

    genesis: Genesis
    founding: Mapping[str, Any]
    consents: Mapping[AccountId, Signature]

    @property
    def origin(self) -> Origin:
        """The last final block of the old chain."""
        assert self.genesis.origin is not None, "only such a genesis is a continuation"
        return self.genesis.origin

    def to_bytes(self) -> bytes:
        """The genesis file."""
        consents = {account_text(account): self.consents[account].hex() for account in sorted(self.consents)}
        content = {**record_to_json(self.genesis), FOUNDING: {**self.founding, CONSENTS: consents}}
        return f"{json.dumps(content, indent=2)}\n".encode()


def prepare(home: Home, founders: Collection[AccountId], lost: Collection[AccountId] = ()) -> Continuation:
    """Compute the continuation of the home's chain, without signing it."""
    _require_local_key(home)
    if home.load_account() not in founders:
        raise FoundingError("this home's account is not among --founders: add it, or wait for the genesis and join")
    with open_store(home) as store:
        genesis = continued_genesis(store.genesis, store.tip(), store.load_state(), founders, lost)
    founding = read_founded_genesis(home.genesis_file)[1]
    return Continuation(genesis, founding if isinstance(founding, dict) else {}, {})


def consent(home: Home, continuation: Continuation) -> Continuation:
    """Stop signing on the old chain permanently, and then sign the new chain id."""
    key, origin = home.load_account_key(), continuation.origin
    with SignerWal(home.signer_wal, key, origin.chain_id) as wal:
        _require_last_block(wal, origin.height)
        wal.abstain(MAX_HEIGHT)
    signature = key.sign("continue", origin.chain_id, encode((continuation.genesis.chain_id,)))
    return replace(continuation, consents={key.account: signature})


def _require_last_block(wal: SignerWal, height: int) -> None:
    """Votes that are out already can finalise the next block. That is harmless unless it changes the validators."""
    headers = [record.block.header for record in wal.records(height + 1) if isinstance(record, ValidValue)]
    if height + 1 < wal.mark[0] < MAX_HEIGHT or any(one.next_validators_hash != one.validators_hash for one in headers):
        raise FoundingError(
            f"this key has voted for blocks after {height}, with which the old chain could go on: start the node and "
            "let it fetch them, or continue without this founder"
        )


def read_continuation(paths: Sequence[Path]) -> Continuation:
    """Combine signed copies of one continued genesis; every founder must have signed."""
    first, *others = map(_read, paths)
    for path, other in zip(paths[1:], others, strict=True):
        if other.origin.height != first.origin.height:
            raise FoundingError(
                f"{paths[0]} continues block {first.origin.height}, {path} block {other.origin.height}: run both "
                "nodes until they have the same block, then have the one that was behind sign again"
            )
        if other.genesis != first.genesis:
            raise FoundingError(
                f"{paths[0]} and {path} differ: sign again with the same --founders, --lost and version"
            )
        first = replace(first, consents={**first.consents, **other.consents})
    if missing := [short(one.account.hex()) for one in first.genesis.validators if one.account not in first.consents]:
        raise FoundingError(
            f"no consent from {listed(missing)}: combine all founders' files with `bflnode found --continue FILE...`"
        )
    return first


def _read(path: Path) -> Continuation:
    genesis, founding = read_founded_genesis(path)
    if genesis.origin is None or not isinstance(founding, dict):
        raise FoundingError(f"{path} continues no chain: give the files from `bflnode found --continue --founders`")
    try:
        consents = {parse_account(key): Signature(bytes.fromhex(text)) for key, text in founding[CONSENTS].items()}
        for account, signature in consents.items():
            verify(account, "continue", genesis.origin.chain_id, encode((genesis.chain_id,)), signature)
    except (Rejection, ValueError, KeyError, TypeError, AttributeError) as error:
        raise FoundingError(f"{path} was changed after it was signed: have it sent again") from error
    return Continuation(genesis, founding, consents)


def check_continuation(home: Home, continuation: Continuation) -> None:
    """Check a continuation against the home's chain.

    A home at another height cannot recompute the genesis. Like a light client, it relies on the signatures of more
    than a third of the validators that it knows.
    """
    genesis, origin, own = continuation.genesis, continuation.origin, home.load_genesis().chain_id
    if own == genesis.chain_id:
        return
    if own != origin.chain_id:
        raise FoundingError(f"the genesis continues chain {short(origin.chain_id.hex())}, not this one: check --home")
    _require_local_key(home)
    founders = [validator.account for validator in genesis.validators]
    with open_store(home) as store:
        tip, state = store.tip(), store.load_state()
        try:
            require_third(state, founders)
        except FoundingError as error:
            if tip.height >= origin.height:
                raise
            raise FoundingError(
                f"this home's chain is behind, at block {tip.height} of {origin.height}, where the founders do not "
                f"hold more than a third of the stake. Have a member that has joined run `bflnode chain export "
                f"old.chain --home HOME/{_previous_home(home, continuation).root.relative_to(home.root)}`, run "
                "`bflnode chain import old.chain` here, and join again"
            ) from error
        if tip.height > origin.height + 1:  # votes from before the halt can finalise one block
            raise FoundingError(
                f"the genesis continues block {origin.height}, but this home has block {tip.height}, so it would undo "
                "final blocks: the founders must fetch them from this node and sign again"
            )
        lost = [offer.account for offer in genesis.offers if offer.account not in genesis.members]
        is_checkable = tip.height == origin.height and home.load_account() not in founders
        if is_checkable and continued_genesis(store.genesis, tip, state, founders, lost) != genesis:
            raise FoundingError("the genesis does not follow from this home's chain: use the founders' version")


def _previous_home(home: Home, continuation: Continuation) -> Home:
    return Home(home.chain.parent / "previous" / continuation.origin.chain_id.hex()[:16])


def previous_homes(home: Home) -> list[Home]:
    """The homes of the chains that this home's chain continues."""
    return [Home(chain.parent.parent) for chain in sorted(home.chain.parent.glob("previous/*/data/chain"))]


def switch_chain(home: Home, continuation: Continuation) -> Home:
    """Install a checked continuation, and return the home of the old chain. Can be repeated after a crash.

    The genesis changes first and the block store moves last. Between the two the node refuses to start, so it never
    has the old genesis without the closed WAL.
    """
    previous = _previous_home(home, continuation)
    with disk_errors(previous.root, "moving the old chain aside"):
        if home.load_genesis().chain_id != continuation.genesis.chain_id:
            _close_old_chain(home, previous)
            write_durably(home.genesis_file, continuation.to_bytes())
        if is_present(previous.root) and not is_present(previous.chain):
            write_durably(home.first_start_file, b"")
            for path in filter(is_present, _chain_files(home)):
                target = previous.root / path.relative_to(home.root)
                shutil.move(path, target)
                sync_folder(target.parent)
                sync_folder(path.parent)
    return previous


def _close_old_chain(home: Home, previous: Home) -> None:
    key, settings = home.load_account_key(), load_configuration(home)
    founding = read_founding_file(home.genesis_file)
    founders = {} if founding is None else {name: parse_account(text) for name, text in founding.names.items()}
    with open_store(home) as store, SignerWal(home.signer_wal, key, store.genesis.chain_id) as wal:
        wal.abstain(MAX_HEIGHT)
        state = store.load_state()
        context = ContextReader(store.genesis, key.account, founders).read(state, settings)
    import_history(DatasetStore.of(home), context, Journal(home.rounds))
    charge_former_keys(DatasetStore.of(home), context)
    named = (action for _, decision in DECISIONS.scan(state) for action in decision.actions if action.name)
    names = {action.name: account_text(action.account) for action in named} | dict(Names(home.names_file).accounts())
    add_names(home, {name: account_text(current_key(state, parse_account(text))) for name, text in names.items()})
    if settings.sync.state_sync:
        change_settings(home, {"sync": {"state_sync": ""}})
    for folder in (previous.root.parent, previous.root, previous.genesis_file.parent, previous.chain.parent):
        make_private_folder(folder)
        sync_folder(folder.parent)
    write_durably(previous.genesis_file, home.genesis_file.read_bytes())
    _link_shared(home, previous, [*home.genesis_file.parent.iterdir(), *home.chain.parent.iterdir()])


def _chain_files(home: Home) -> tuple[Path, ...]:
    """The files that belong to one chain, in the order in which they move."""
    small = (home.admission_file, choice_file(home), home.snapshots, home.joining_chain, home.evidence, home.rounds)
    return (*small, home.blobs, home.signer_wal, home.chain)


def _link_shared(home: Home, previous: Home, paths: Iterable[Path]) -> None:
    """Link what does not move, so that the old home predicts as before, and withdrawals reach it."""
    unshared = {*_chain_files(home), previous.root.parent, home.first_start_file, home.scratch}
    for path in filter(Path.exists, set(paths) - unshared):
        link = previous.root / path.relative_to(home.root)
        if not os.path.lexists(link):
            link.symlink_to(os.path.relpath(path.resolve(), link.parent.resolve()))


def link_previous_homes(home: Home) -> None:
    """Add the links to personalised models and recipes that a continuation before format 7 left out."""
    data = home.chain.parent
    for chain in data.glob("previous/*/data/chain"):
        with disk_errors(chain.parent, "linking the old chain's home"):
            _link_shared(home, Home(chain.parent.parent), [home.own_models, home.test_set, data / "recipes"])


def _require_local_key(home: Home) -> None:
    if home.load_remote_key() is not None:
        raise FoundingError(
            "a remote signer serves one chain only: stop it, move its config/account.key to "
            f"{home.account_key_file}, and run `bflnode signer init` with a new --home after joining"
        )
