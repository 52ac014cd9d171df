"""A founder's second step: its node takes the genesis, once it has found in it what it agreed to.

Nobody has to be trusted for it, also not whoever ran `bflnode found`: the node computes the genesis again, from its own
copy of the network's file and from what all founders have signed. The exception is the founding task of a genesis with
an earlier edition, which this version cannot draft. So joining such a network consents to nothing.

What belongs here: `join`.
"""

import shlex
from dataclasses import dataclass, fields
from pathlib import Path

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.ledger import genesis_state
from bflnode.node.config.home import Home, HomeError, require_private_disk
from bflnode.node.owner.setup import allow_training_without_noise, consent_to_sums
from bflnode.node.privacy.guarantee import limit_agreed
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.durable import is_present

from .founding_file import FoundingFile, read_founding_file
from .genesis import Founded, found, found_with_task_of
from .home_setup import HomeSetup, set_up_home
from .introducing import member_file
from .member import Member, read_members
from .network_file import Agreement, NetworkFile, read_agreement


@dataclass(frozen=True, slots=True)
class Joining:
    """A network that a founder's node may join: everything in it has been checked, except as `is_task_checked` says.

    Attributes:
        home: of the founder.
        path: of the genesis file.
        file: what it says.
        agreement: what the founders agreed on.
        founded: the same genesis, computed here.
        own: the founder's own entry.
        network_key: 32 secret bytes; None for an open network.
    """

    home: Home
    path: Path
    file: FoundingFile
    agreement: Agreement
    founded: Founded
    own: Member
    network_key: bytes | None

    @property
    def is_task_checked(self) -> bool:
        """Whether the founding task is known to follow from the network file. Otherwise the file's author chose it."""
        return self.file.genesis.edition == LATEST_EDITION

    @property
    def is_task_outdated(self) -> bool:
        """Whether no node would train the founding task."""
        return any(map(is_outdated, open_tasks(genesis_state(self.file.genesis))))


def check_genesis(home: Home, path: Path, agreement: Agreement | None = None) -> Joining:
    """Check a genesis file against the home's network file, or else a trial's `agreement`; writes nothing.

    Raises:
        HomeError: it isn't what this founder agreed to, or can't be read.
    """
    if not home.network_file.is_file():
        raise HomeError(
            f"{home.root} is not a founder's home: make one with `bflnode init --network`, or join a network that "
            f"exists already with `bflnode init --genesis {shlex.quote(str(path))}`"
        )
    if not home.genesis_file.exists():
        require_private_disk(home.root)
    file = read_founding_file(path)
    if file is None:
        raise HomeError(f"{path} does not list the network's founders: use the file that `bflnode found` made")
    if is_present(home.chain) and home.load_genesis().chain_id != file.genesis.chain_id:
        raise HomeError(f"{home.root} has the chain of another network already: use another --home")
    own = _own_entry(home, path, file)
    agreement = agreement or read_agreement(home.network_file)
    if file.genesis.edition < LATEST_EDITION and file.genesis.tasks:
        files = (file.manifest, file.schema.to_bytes() if file.schema else b"")
        founded = found_with_task_of(agreement, file.members, file.genesis, files)
    else:
        founded = found(agreement, file.members)
    if founded.genesis.chain_id != file.genesis.chain_id:
        raise HomeError(
            f"{path} does not match the founders' files, it differs in "
            f"{', '.join(_differences(founded.genesis, file.genesis))}: have it regenerated with `bflnode found`, "
            "using the version of bflnode that all founders have"
        )
    if file.dictionary not in (None, founded.dictionary):
        raise HomeError(f"{path} has another data dictionary than your network file: have it regenerated")
    return Joining(home, path, file, agreement, founded, own, _network_key(home, path, file, agreement.network))


def join(joining: Joining) -> None:
    """Make the home that of a node. The genesis comes last: until then all of it can be done again.

    Raises:
        HomeError: the home can't be written.
        StorageError: the disk is at fault.
    """
    home, founded = joining.home, joining.founded
    try:
        blobs = BlobStore(home.blobs)
        for file in filter(
            None, (founded.initial_model, founded.schema, founded.probe_set, founded.manifest, founded.plan)
        ):
            blobs.put(file)
        lacks_noise = limit_agreed(founded.genesis.tasks[0].terms) == 0
        if lacks_noise and joining.is_task_checked:
            allow_training_without_noise(home)
        setup = HomeSetup(
            network_key=joining.network_key,
            approves_founding_tasks=joining.is_task_checked,
            accepts_task_epsilon=joining.is_task_checked and not lacks_noise,
        )
        set_up_home(home, joining.path, setup)
    except OSError as error:
        raise HomeError(f"cannot initialise the home {home.root}: {error.strerror}: {error.filename}") from error


def record_consent(joining: Joining, *, exact: bool) -> None:
    """Write the dataset policy to which the owner has agreed.

    A founder has signed `shared_noise` and `colluders` in the network file and has seen the other founders, so they
    become its peers. Exact analyses need the separate consent `exact`. An unchecked task changes no policy.
    """
    if not joining.is_task_checked:
        return
    profile = profile_of(joining.founded.genesis.tasks[0])
    if profile.offers_shared_noise and joining.own.rows:
        assert profile.colluders is not None, "shared noise needs masks"
        peers = tuple(signed.member.account for signed in joining.file.members if signed.member != joining.own)
        consent_to_sums(joining.home, exact=exact, peers=peers, min_colluders=profile.colluders)
    elif exact and joining.own.rows:
        consent_to_sums(joining.home, exact=True)


def _own_entry(home: Home, path: Path, file: FoundingFile) -> Member:
    """This founder's entry, which must be what it signed last."""
    account = home.load_account()
    entry = next((signed for signed in file.members if signed.member.account == account), None)
    if entry is None:
        names = ", ".join(signed.member.name for signed in file.members)
        raise HomeError(
            f"this home's account is not in {path}, which has {names}: send its author the member file in "
            f"{home.root}, and have it regenerated"
        )
    sent = member_file(home, entry.member.name)
    if not sent.is_file() or entry not in read_members(sent):
        raise HomeError(
            f"{path} has an earlier member file of {entry.member.name}: send its author the one in {home.root}, and "
            "have it regenerated"
        )
    return entry.member


def _network_key(home: Home, path: Path, file: FoundingFile, network: NetworkFile) -> bytes | None:
    if not network.private:
        return None
    if not file.network_keys:
        raise HomeError(
            f"{path} has no pre-shared key although the network is private: have it regenerated with `bflnode found`"
        )
    try:
        return file.network_key_of(home.load_account_key())
    except ValueError as error:
        raise HomeError(f"{path}: the pre-shared key cannot be decrypted ({error}): have it sent again") from error


def _differences(one: Genesis, other: Genesis) -> list[str]:
    return [field.name for field in fields(one) if getattr(one, field.name) != getattr(other, field.name)]
