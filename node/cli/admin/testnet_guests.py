"""The parts of `testnet up`, `invite` and `start --join` for a testnet that takes guests from other machines."""

import shlex
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from bflnode.node.cli.console.options import UNREACHABLE, CommandError
from bflnode.node.cli.console.output import notify, paragraph, printable
from bflnode.node.support.formatting import duration, listed, short
from bflnode.node.support.wait_notices import long_step

from .new_home import JoinRequest, make_joined_home

if TYPE_CHECKING:
    from bflnode.consensus.chain.genesis import Genesis
    from bflnode.node.config.home import Home
    from bflnode.node.membership.founding.home_setup import HomeSetup
    from bflnode.node.membership.invitations.invitation import Invitation, JoinTerms
    from bflnode.node.testnets.folder import Testnet

ADMISSION_S = 60.0
"""How long `start --join` waits for the block that admits a guest, which usually comes within two seconds."""

OWN_DATA_WARNING = (
    "this testnet learns from your own data, and guests can read all its models, which may reveal some of that data"
)

NO_NOISE = "NO DIFFERENTIAL PRIVACY: guests can tell who is in your data, and may reconstruct records from the updates"
"""For images and texts without an epsilon, which have no privacy text of their own."""


def quoted_folder(folder: Path) -> str:
    """A testnet's folder as the user would type it here."""
    here = Path.cwd()
    return shlex.quote(str(folder.relative_to(here) if folder.is_relative_to(here) else folder))


def with_address(testnet: "Testnet", address: str) -> "Testnet":
    """An existing testnet for `testnet up --address`. Only one that was created with an address can change it."""
    from bflnode.node.testnets.reachable import check_address, move_to, node_address
    from bflnode.storage.home_lock import running_pid

    check_address(replace(testnet.options, address=address))
    folder = quoted_folder(testnet.directory)
    if not testnet.options.address:
        data = " --data PATH" * testnet.options.is_founded
        raise CommandError(
            f"{folder} was created for one machine, without protection against strangers: create a new testnet with "
            f"`bflnode testnet up NEW-FOLDER --address {address}{data}`"
        )
    if address == testnet.options.address:
        return testnet
    if any(running_pid(home.root) is not None for home in testnet.homes):
        raise CommandError(
            f"{folder} runs with the address {testnet.options.address}: to change it, run "
            f"`bflnode testnet down {folder}`, and repeat this command"
        )
    moved = move_to(testnet, address)
    notify("Stored the new address. Issue unused invitations again. Each guest must stop its node and run this once:")
    notify(f"  bflnode start --background --peer {node_address(moved.homes[0], address)}")
    return moved


def announce_address(testnet: "Testnet") -> None:
    """Say who can reach a testnet and what it does not guarantee, before its nodes start."""
    from bflnode.node.config.settings import load_configuration

    ports = listed([str(load_configuration(home).p2p.port) for home in testnet.homes])
    paragraph(
        f"Invited guests reach it at {testnet.options.address}, on TCP ports {ports}. RPC and the dashboard stay on "
        "this machine."
    )
    paragraph("You hold all validators' keys, so this is not a consortium: `bflnode found` creates one.")
    task = testnet.homes[0].load_genesis().tasks[0].specification
    if task.clients_start > testnet.options.nodes and not testnet.homes[0].chain.exists():
        paragraph(
            f"Its task starts once a guest with data has joined, or else after "
            f"{duration(task.deadlines.registration_ms)}. Guests who come after its end take part in later tasks."
        )
    for warning in host_warnings(testnet):
        notify(printable(f"warning: {warning}."))


def host_warnings(testnet: "Testnet") -> list[str]:
    """The warnings for an owner who is about to invite a guest."""
    from bflnode.node.membership.founding.address import is_foreign
    from bflnode.node.p2p.transport.hosts import is_link_local, is_loopback

    address, folder = testnet.options.address, quoted_folder(testnet.directory)
    change = f"run `bflnode testnet down {folder}`, then `bflnode testnet up {folder} --address HOST`"
    warnings = _own_data_warnings(testnet) if testnet.options.is_founded else []
    if is_loopback(address):
        warnings.append(f"only this machine can reach {address}. For guests elsewhere, {change}")
    elif is_link_local(address):
        warnings.append(f"no guest can dial {address}, since it is link-local. To correct it, {change}")
    elif is_foreign(address):
        warnings.append(
            f"{address} is not an address of this machine, so it works only if the testnet's ports are forwarded. To "
            f"correct it, {change}"
        )
    return warnings


def _own_data_warnings(testnet: "Testnet") -> list[str]:
    """The task's privacy text, as its guests get it, and the host's exceptions to it."""
    from bflnode.consensus.chain.terms import NO_BLOB
    from bflnode.node.config.dataset_names import FIRST
    from bflnode.node.config.testnet_file import has_seeded_division
    from bflnode.node.membership.founding.sites import NETWORK_FILE
    from bflnode.node.owner.privacy_faults import seeded_division
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.guarantee import founding_privacy_text

    home = testnet.homes[0]
    genesis, store = home.load_genesis(), DatasetStore.of(home)
    terms, privacy = genesis.tasks[0].terms, founding_privacy_text(genesis).removesuffix(".")
    is_private, is_seeded = terms is not None and terms.epsilon_milli > 0, has_seeded_division(home)
    warnings = [OWN_DATA_WARNING]
    if not (is_private and is_seeded):
        warnings.append(f"the task's privacy: {privacy or NO_NOISE}")
    if is_seeded:
        found = [f"{one.text}. To limit this, {one.advice}" for one in seeded_division(store)]
        warnings += found or ["a seed divided your data, so the epsilon of a later task would not hold against guests"]
    if store.policy(FIRST).privacy == "optional":
        warnings.append("your nodes' data has `--privacy optional`, so later tasks may also train without noise")
    if is_private and (unit := store.policy(FIRST).unit):
        warnings.append(f"the privacy unit is one person, identified by {unit}")
    elif is_private:
        warnings.append(
            "the privacy unit is one row or image, so a person with several is protected less. If there are such "
            "persons, create a new testnet with --unit COLUMN"
        )
    settings = quoted_folder(testnet.directory / NETWORK_FILE)
    if terms is not None and terms.schema != NO_BLOB:
        warnings.append(
            f"guests read the schema in {settings}. Unless you supplied it, it has your table's levels and ranges "
            "without noise. Editing that file has no effect. To change the schema, save a corrected copy as "
            "schema.toml beside your table, stop this testnet, and create one in a new folder, without drafting "
            "options such as --exclude"
        )
    else:
        warnings.append(f"guests read the class names and the input size in {settings}, which come from your data")
    return warnings


def hosted_testnet(home: "Home") -> "Testnet | None":
    """The reachable testnet of which a home is a node."""
    from bflnode.node.config.testnet_file import owner_homes

    if not owner_homes(home):
        return None
    from bflnode.node.testnets.folder import load_testnet

    return load_testnet(home.root.resolve().parent)


def guest_terms(genesis: "Genesis") -> list[tuple[str, str]]:
    """The lines of the terms screen that differ from a consortium's."""
    from bflnode.node.task_profile import profile_of
    from bflnode.node.testnets.remote_guest import follows_series

    task = "the task above" + (" and its repetitions" if follows_series(genesis) else ", unless it has ended")
    if any(profile_of(one).needs_exact_consent for one in genesis.tasks):
        task = "nothing yet: the task above needs your consent to exact sums, in `bflnode task approve`"
    return [
        ("testnet", "its owner holds all validators' keys, and decides alone; this is not a consortium"),
        ("you approve", f"{task}; any other task, and any code, needs a separate approval"),
    ]


def make_guest_home(
    home: "Home", request: JoinRequest, genesis_file: Path, setup: "HomeSetup", terms: "JoinTerms"
) -> None:
    """`make_joined_home` for a guest, which gets digits if it brings no data to the default testnet."""
    from bflnode.node.config.home import read_genesis
    from bflnode.node.config.settings import change_settings
    from bflnode.node.testnets.remote_guest import follows_series, has_demo_task, write_demo_data

    genesis, name = read_genesis(genesis_file), printable(terms.role.name)
    if not has_demo_task(genesis):
        make_joined_home(home, request, genesis_file, setup, name=name)
    else:
        with tempfile.TemporaryDirectory(dir=home.run) as folder:
            shard, tests = Path(folder, "shard.npz"), Path(folder, "test.npz")
            founders = len(genesis.accounts)
            digits = write_demo_data(shard, tests, home.load_account(), len(terms.members) - founders, founders)
            own = None if request.data else shard
            make_joined_home(home, request, genesis_file, setup, name=name, shard=own, test_set=tests)
        if own is not None:
            paragraph(f"{name} has {digits} of its own.")
    if follows_series(genesis):
        change_settings(home, {"tasks": {"repetitions": True}})
    if request.data:
        _name_unapproved_tasks(home, genesis)


def _name_unapproved_tasks(home: "Home", genesis: "Genesis") -> None:
    """Joining gives no named consent, so a task that needs one still waits for this guest."""
    from bflnode.node.owner.setup import genesis_context
    from bflnode.node.privacy.ledger import PrivacyLedger

    for task in genesis_context(home, genesis).tasks:
        if PrivacyLedger(home.privacy_ledger).decision(task.key) is None:
            command = f"bflnode task approve {short(task.key)} --home {quoted_folder(home.root)}"
            notify(f"The testnet's task is not approved yet. Once this node runs, review it with `{command}`.")


def await_admission(home: "Home", invitation: "Invitation") -> None:
    """Ask to join a reachable testnet, and return once a block has admitted the home."""
    import trio

    from bflnode.node.membership.invitations.applicant import POLL_S
    from bflnode.node.membership.invitations.join_client import InviterUnreachableError, JoinClient, ask_inviter

    async def apply(client: JoinClient) -> bool:
        with trio.move_on_after(ADMISSION_S):
            while True:
                if await client.apply() is None:
                    return True
                await trio.sleep(POLL_S)
        return False

    try:
        with long_step(notify, "waiting for the testnet to admit this node"):
            is_admitted = ask_inviter(home, invitation, apply)
    except InviterUnreachableError as error:
        raise CommandError(printable(str(error)), UNREACHABLE) from error
    if not is_admitted:
        notify(
            f"warning: no block has admitted this node within {ADMISSION_S:g} s: ask the testnet's owner whether its "
            "nodes run. This node keeps trying."
        )
