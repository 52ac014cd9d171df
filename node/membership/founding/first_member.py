"""Founds a network with one member and no task. The other members join by invitation.

The founder keeps no privilege: each member has one vote, and only a decision adds members or stake.
"""

import secrets
import tempfile
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import NO_ADMISSION_KEY, Genesis, GenesisAccount, Mode, default_parameters
from bflnode.consensus.codec.types import TOKEN, Hash
from bflnode.fl.support.progress import Progress, silent
from bflnode.node.config.account_names import name_fault
from bflnode.node.config.home import HomeError, make_home
from bflnode.node.config.settings import PeerToPeer
from bflnode.node.p2p.transport.hosts import NOBODY, is_wildcard
from bflnode.node.p2p.transport.peer_identity import public_key

from .address import require_dialable
from .founding_file import dictionary_hash, founding_text
from .genesis import Founded
from .home_setup import HomeSetup
from .initialisation import Initialised, NewHome, initialise
from .member import Member, SignedMember, beacon_of, is_host
from .network_file import MAX_NAME

MEMBER_TOKENS = 400_000 * TOKEN
"""Each member's first balance. It pays for a year of daily tasks with the paper's 50 rounds of 20 tokens."""

VALIDATOR_STAKE = 100_000 * TOKEN
"""Each validator's stake. Bonding is closed, so the amount only determines how much slashing costs."""


def check_member_name(name: str) -> None:
    """Raise `HomeError` unless a member can have this name."""
    if fault := name_fault(name):
        raise HomeError(f"--name {name!r} is not a member's name: {fault}")


def check_founder(name: str, address: str | None, port: int | None) -> None:
    """Raise `HomeError` unless other members could name and dial this founder."""
    check_member_name(name)
    if address is not None and (address == NOBODY or is_wildcard(address) or not is_host(address)):
        raise HomeError(f"members cannot dial {address!r}: give --address with this machine's IP address or host name")
    require_dialable(address)
    if port == 0:
        raise HomeError("members need a fixed port for the founder's node: choose one with --port")


def found_alone(wanted: NewHome, now_ms: int, progress: Progress = silent) -> Initialised:
    """Make the genesis and the founder's home.

    Args:
        wanted: the home. Its table's schema becomes the network's data dictionary; `genesis` and `setup` are replaced.
        now_ms: the genesis time.
        progress: reports how much of the dataset has been read.

    Raises:
        HomeError: an input cannot be used. The home then has only keys, which the next attempt keeps.
    """
    check_founder(wanted.name, wanted.address, wanted.port)
    home, dictionary = make_home(wanted.root), wanted.table.schema
    key = home.load_account_key()
    member = Member(
        agreed=dictionary_hash(dictionary),
        name=wanted.name,
        account=key.account,
        peer_key=Hash(public_key(home.load_peer_seed())),
        host=wanted.address or PeerToPeer().host,
        port=wanted.port or PeerToPeer().port,
        rows=0,  # no task needs the count, so it is not released
        time_ms=now_ms,
    )
    signed, network_key = SignedMember.sign(member, key), secrets.token_bytes(32)
    founded = Founded(_genesis(signed), (signed,), initial_model=b"", schema=b"", dictionary=dictionary)
    setup = HomeSetup(network_key=network_key)
    with tempfile.TemporaryDirectory(dir=home.run) as folder:
        file = Path(folder, "genesis.json")
        file.write_text(founding_text(founded, network_key), encoding="utf-8")
        return initialise(replace(wanted, genesis=file, setup=setup), progress)


def _genesis(founder: SignedMember) -> Genesis:
    account = founder.member.account
    return Genesis(
        name=f"{founder.member.name[:MAX_NAME]}-consortium",
        time_ms=founder.member.time_ms,
        mode=Mode.CACC,
        parameters=replace(default_parameters(), admission_amount=MEMBER_TOKENS),
        accounts=(GenesisAccount(account, MEMBER_TOKENS),),
        validators=(Validator(account, VALIDATOR_STAKE),),
        queue=(),
        admission_key=NO_ADMISSION_KEY,
        admission_pool=0,
        tasks=(),
        beacon=beacon_of([founder]),
        edition=LATEST_EDITION,
        members=(account,),
        has_fixed_validators=True,
    )
