"""Guests: nodes that join a testnet with `start --join`. The testnet neither starts nor stops them.

DIR/guests/NAME holds the path of each guest's home, so that it learns the names of later nodes.
"""

import itertools
import os
import shlex
from collections.abc import Collection
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.planted_groups import GUEST_SAMPLES, group_of
from bflnode.fl.support.progress import Progress, silent
from bflnode.node.config.account_names import Names, known_names, namesakes
from bflnode.node.config.home import Home, HomeError, read_genesis, read_seed
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.datasets import FOLDER, TABLE, kind_of
from bflnode.node.membership.founding.first_member import check_member_name
from bflnode.node.membership.founding.home_setup import HomeSetup
from bflnode.node.membership.founding.initialisation import Initialised, NewHome, initialise
from bflnode.node.membership.founding.network_file import file_name_fault
from bflnode.node.support.formatting import listed
from bflnode.node.support.private_files import exclusive_lock
from bflnode.node.task_profile import task_profile
from bflnode.storage.durable import is_present
from bflnode.storage.errors import disk_errors

from .demo import founders_in
from .folder import Testnet, host_settings, load_testnet
from .homes import peer_addresses, share_names, spare_shard
from .models import approve_recipe
from .reachable import invite_locally, limit_requesters


def setup_from_testnet(testnet: Testnet) -> HomeSetup:
    """The names and addresses of a testnet's nodes."""
    names = {home.root.name: account_text(home.load_account()) for home in testnet.homes}
    return HomeSetup(
        names={**Names(testnet.homes[0].names_file).accounts(), **names}, peers=peer_addresses(testnet), is_testnet=True
    )


def setup_beside(genesis_file: Path) -> HomeSetup:
    """`setup_from_testnet` for this user's testnet that holds this genesis file; otherwise the defaults.

    A reachable testnet does not learn of such a home, so nothing would limit its requesters: it approves manually.
    """
    with suppress(HomeError):
        testnet = load_testnet(genesis_file.parent)
        if testnet.homes[0].load_genesis().chain_id == read_genesis(genesis_file).chain_id:
            settings = {} if testnet.options.address else host_settings(testnet.options, has_own_data=True)
            return replace(setup_from_testnet(testnet), settings=settings)
    return HomeSetup()


def add_guest(testnet: Testnet, wanted: NewHome, progress: Progress = silent) -> Initialised:
    """Make and admit a guest's home. Without data it takes a spare shard, and without a name it is numbered.

    Raises:
        HomeError: the name is taken, the data does not fit, or no spare shard is left. Nothing is used up then.
    """
    with disk_errors(testnet.directory, "joining the testnet"), _locked(testnet):
        first, setup = testnet.homes[0], setup_from_testnet(testnet)
        name = _free_name(wanted.name, {*setup.names, *known_names(first)})
        spare = None if wanted.data else spare_shard(testnet)
        network_key = read_seed(first.network_key_file) if is_present(first.network_key_file) else None
        complete = replace(
            wanted,
            name=name,
            shard=spare,
            admission_key=None if testnet.options.address else _admission_key(testnet),
            blobs=first.blobs if testnet.options.is_founded else testnet.directory / "blobs",
            test_set=first.test_set if first.test_set.exists() else None,
            setup=replace(
                setup,
                network_key=network_key,
                settings=host_settings(testnet.options, has_own_data=spare is None),
                accepts_task_epsilon=spare is not None,
            ),
        )
        done = initialise(complete, progress) if spare else _with_own_data(testnet, complete, progress)
        testnet.guest_folder.mkdir(exist_ok=True)
        for earlier, home in testnet.guests.items():
            if home.root == done.home.root.absolute():  # that guest's home was deleted
                (testnet.guest_folder / earlier).unlink()
        (testnet.guest_folder / name).write_bytes(os.fsencode(done.home.root.absolute()))
        share_names(testnet)
        if testnet.options.address:
            limit_requesters(testnet)
            invite_locally(testnet, done.home, name)
        if spare is not None:
            spare.unlink()
            if testnet.options.has_planted_groups:
                shard = testnet.options.nodes + int(spare.stem.removeprefix("shard"))
                _group_file(done.home).write_text(group_of(shard), "ascii")
            approve_recipe(done.home, testnet.options, len(setup.names), len(setup.names) + 1)
        return done


def planted_guest_text(testnet: Testnet, home: Home) -> str:
    """The data and group of a new guest that has taken a spare shard."""
    name, group = load_configuration(home).name, _group_file(home).read_text("ascii")
    peers = listed(founders_in(group, testnet.options.nodes))
    return f"{name} has {GUEST_SAMPLES} {group} digits of its own, the same kind as {peers}."


def _group_file(home: Home) -> Path:
    return home.shard.with_name("planted-group")


def _with_own_data(testnet: Testnet, wanted: NewHome, progress: Progress) -> Initialised:
    """`initialise`, whose errors also name the alternatives to data that does not fit a partitioned dataset."""
    if testnet.options.is_founded:
        return initialise(wanted, progress)
    kind, path = wanted.data or ("", None)
    source = str(path) if path and kind_of(path) == kind else f"{kind}:{path or ''}".removesuffix(":")
    own = f"--data {shlex.quote(source)}" + " --outcome COLUMN" * (kind == TABLE)
    advice = "Leave out --data to train on a spare shard"
    if kind != FOLDER:
        advice += f", or create a testnet for your data with `bflnode testnet init -o NEW-FOLDER {own}`"
    task = testnet.homes[0].load_genesis().tasks[0]
    if (
        kind == TABLE
        and testnet.options.dataset != "npz"
        and task_profile(task.specification, task.terms).defines_inputs
    ):
        raise HomeError(f"{path} is a table, but the testnet's task learns from images. {advice}")
    try:
        return initialise(wanted, progress)
    except HomeError as error:
        if isinstance(error.__cause__, OSError):
            raise
        raise HomeError(f"{error}. {advice}") from error


def _locked(testnet: Testnet) -> AbstractContextManager[None]:
    """Keep simultaneous guests from taking the same name or shard."""
    return exclusive_lock(os.open(testnet.genesis_file, os.O_RDONLY | os.O_CLOEXEC))


def _free_name(name: str, taken: Collection[str]) -> str:
    if not name:
        numbered = (f"guest{number}" for number in itertools.count(1))
        return next(one for one in numbered if not namesakes(one, taken))
    check_member_name(name)
    if fault := file_name_fault(name):
        raise HomeError(f"--name is not a member's name in a testnet, since {fault}")
    if namesakes(name, taken):
        raise HomeError(f"the testnet already has a node named {name}: choose another --name")
    return name


def _admission_key(testnet: Testnet) -> Path:
    """The key file that admits new accounts. In a testnet of sites it is a founder's account key."""
    admitting = read_genesis(testnet.genesis_file).admission_key
    keys = (home.account_key_file for home in testnet.homes if home.load_account() == admitting)
    return next(keys, testnet.directory / "admission.key")
