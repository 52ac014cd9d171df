"""The verb `init`: makes the home of a node that joins a network, or founds one."""

import shlex
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.options import OwnPath, examples, home_option, json_option
from bflnode.node.cli.console.output import emit, facts, reading_bar
from bflnode.node.cli.datasets.approval import approval_option
from bflnode.node.cli.datasets.data_policy import print_warnings
from bflnode.node.cli.datasets.data_source import confirm_option, confirmation_advice, source_options
from bflnode.node.cli.datasets.data_tables import offer_options
from bflnode.node.support.formatting import short

from .new_home import (
    DATA_OPTIONS,
    classes_text,
    dataset_facts,
    dataset_fields,
    dataset_json,
    home_facts,
    home_json,
    host_only,
    show_home_terms,
    with_environment_ports,
)

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

FILE = OwnPath()


@click.command(
    epilog=examples(
        "bflnode init --home mine --genesis genesis.json --shard own.npz --peer /ip4/192.0.2.7/tcp/26656/p2p/12D3KooW…",
        "bflnode init --home mine --genesis genesis.json --data imagefolder:photos --classes cat,dog,other",
        "bflnode init --home mine --genesis genesis.json --data tickets.csv --text message --outcome intent",
        "bflnode init --home mine --genesis genesis.json --admission-key admission.key --data digits",
        "bflnode init --home mine --network network.toml --name north --data imagefolder:photos --address 192.0.2.7",
    )
)
@home_option
@click.option(
    "--genesis", type=FILE, help="Genesis file of an existing network to join; get it from the network's operator."
)
@click.option(
    "--network",
    type=FILE,
    help="Network file (network.toml) of a new network that you found with others; replaces --genesis.",
)
@click.option(
    "--name",
    default="node",
    show_default=True,
    help="Display name of the node; with --network, your name in the list of founders.",
)
@click.option("--account-key", type=FILE, help="Use this account key file instead of generating a new key.")
@click.option("--admission", type=FILE, help="Admission credential for the account of --account-key.")
@click.option(
    "--admission-key", type=FILE, help="File with the network's admission key, if you hold it: admits the new account."
)
@click.option(
    "--shard", type=FILE, help="Local dataset as an .npz file with x_train, y_train, x_test, y_test and class_names."
)
@click.option(
    "--data",
    metavar="PATH|KIND[:PATH]",
    help="Local dataset: a table, a folder of images, folder:PATH for a recipe, or a dataset kind such as "
    "mnist:FOLDER.",
)
@click.option(
    "--classes",
    metavar="NAME,NAME",
    help="All class names of the task, in the task's order; needed if your data lacks some classes.",
)
@source_options
@offer_options
@confirm_option
@approval_option
@click.option("--test-set", type=FILE, help="Common test set as an .npz file, for `model eval --on global`.")
@click.option(
    "--blobs",
    type=FILE,
    help="Folder with the initial model and the probe set; by default they are fetched from peers.",
)
@click.option("--peer", "peers", multiple=True, metavar="MULTIADDR", help="Persistent peer to connect to; repeatable.")
@click.option(
    "--bootstrap",
    multiple=True,
    metavar="MULTIADDR",
    help="Bootstrap peer, dialled while the node has no peers; repeatable.",
)
@click.option("--mdns", is_flag=True, help="Discover nodes of the same chain on the local network with mDNS.")
@click.option(
    "--network-key",
    type=FILE,
    help="File with a private network's pre-shared key (64 hexadecimal digits), which is copied into the home.",
)
@click.option(
    "--address",
    callback=host_only,
    help="IP address or host name at which peers reach this node; omit it if the node accepts no inbound connections.",
)
@click.option(
    "--host",
    callback=host_only,
    help="Address to listen on for peers (default 127.0.0.1, or all interfaces with --address).",
)
@click.option(
    "--port", type=click.IntRange(0, 65535), help="Port for peer connections (default 26656; 0 picks a free port)."
)
@click.option(
    "--rpc-port", type=click.IntRange(0, 65535), help="Port for JSON-RPC (default 26657; 0 picks a free port)."
)
@json_option
def init(home: "Home", as_json: bool, data: str | None, classes: str | None, **given: Any) -> None:
    """Create the home folder of a new node.

    The home holds the keys, genesis, settings and your preprocessed dataset. All inputs are validated first, and the
    dataset must fit a task of the chain. Keys are generated locally and never leave the home.

    To join a local testnet or to accept an invitation, use `bflnode start --join` instead.
    """
    from bflnode.node.membership.founding.initialisation import NewHome, initialise
    from bflnode.node.testnets.guests import setup_beside
    from bflnode.storage import failpoints

    failpoints.arm()
    if data is not None and given["shard"] is not None:
        raise click.UsageError("give --shard or --data, not both.")
    if given["admission"] is not None and given["admission_key"] is not None:
        raise click.UsageError("give --admission or --admission-key, not both.")
    if (given["genesis"] is None) == (given["network"] is None):
        raise click.UsageError("give --genesis to join a network, or --network to found one with others.")
    reading = {name: given.pop(name) for name in DATA_OPTIONS if name in given}
    own = dataset_fields(data, {**reading, "classes": classes}, given["network"] or given["genesis"])
    if given["network"] is not None:
        _introduce(home, own, as_json, given)
        return
    del given["network"]
    if given.pop("confirmed"):
        raise click.UsageError("--confirm applies only to a founder who repeats `init --network`: leave it out.")
    has_peer_source = given["peers"] or given["bootstrap"] or given["mdns"]
    setup = setup_beside(given["genesis"])
    wanted = NewHome(root=home.root, setup=replace(setup, peers=()) if has_peer_source else setup, **own, **given)
    with reading_bar() as progress:
        done = initialise(wanted, progress)
    print_warnings(list(done.warnings))
    emit(home_json(done), as_json, partial(_render, home=home, is_new=given["account_key"] is None))


def _introduce(home: "Home", data: dict[str, Any], as_json: bool, given: dict[str, Any]) -> None:
    """Make a founder's home."""
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.ingest.source import DataSource
    from bflnode.node.membership.founding.introducing import NewFounder, introduce
    from bflnode.node.owner.setup import founding_context
    from bflnode.node.p2p.transport.hosts import is_loopback
    from bflnode.node.support.clock import now_ms

    superfluous = next((name for name in _FOR_JOINING if given.pop(name)), None)
    if superfluous is not None:
        raise click.UsageError(
            f"--{superfluous.replace('_', '-').removesuffix('s')} is only for joining an existing network: leave it "
            "out."
        )
    del given["genesis"]
    source = DataSource(shard=given.pop("shard"), **data)
    with confirmation_advice(), reading_bar() as progress:
        done = introduce(NewFounder(root=home.root, source=source, **with_environment_ports(given)), now_ms(), progress)
    print_warnings(list(done.warnings))
    network, member = done.agreement.network, done.member
    answer = {
        "home": str(done.home.root),
        "account": account_text(member.account),
        "network": network.name,
        "name": member.name,
        "address": member.multiaddr,
        "samples": None if done.shard is None else {"train": len(done.shard.train), "test": len(done.shard.test)},
        "class_names": [] if done.shard is None or done.shard.is_table else list(done.shard.train.class_names),
        "own_names": list(done.own_names),
        "initial_model": done.agreement.initial_model,
        "member_file": str(done.file),
        "changes": done.changes and done.changes.to_json(),
        "is_local": is_loopback(member.host),
        "others": [name for name in network.founders if name != member.name],
        **dataset_json(done.home, founding_context(done.agreement.task.body)),
    }
    emit(answer, as_json, _render_founder)


_FOR_JOINING = ("admission", "admission_key", "test_set", "blobs", "peers", "bootstrap", "network_key")
"""Options that make no sense before there is a network."""


def _render_founder(answer: dict[str, Any]) -> None:
    samples = answer["samples"]
    data = "none: the node will follow the chain and vote, and train once you run this again with --data"
    if samples is not None:
        data = f"{samples['train']} samples for training, {samples['test']} for testing; they stay on this machine"
    address = answer["address"] or "none: this node makes outbound connections only"
    if answer["is_local"]:
        address += " (this machine only: give --address for others)"
    rows = [("home", answer["home"]), ("account", answer["account"]), ("address", address)]
    rows += dataset_facts(answer, data)
    if answer["class_names"]:
        rows.append(("classes", classes_text(answer)))
    if answer.get("changes"):
        rows.append(("changes", answer["changes"]["text"]))
    if answer["initial_model"]:
        rows.append(("starts from", f"model {short(answer['initial_model'])}, whose file all founders need"))
    facts(rows)
    others = f" ({', '.join(answer['others'])})" if answer["others"] else ""
    click.echo(
        f"Send {answer['member_file']} to the other founders{others}: it holds no secret, and of your data only the "
        "number of rows (with noise if the task is private).\n"
        "One founder collects all member files, runs\n"
        "  bflnode found network.toml *.member\n"
        f"and sends everybody genesis.json. Then run `bflnode join genesis.json --home {shlex.quote(answer['home'])}`."
    )


def _render(answer: dict[str, Any], home: "Home", is_new: bool) -> None:
    from bflnode.node.config.settings import load_configuration

    show_home_terms(home)
    facts(home_facts(answer))
    p2p = load_configuration(home).p2p
    if not (p2p.persistent_peers or p2p.bootstrap or p2p.mdns):
        click.echo(
            "The node knows no peer: give `start` a member's listening address (`bflnode status --full`) as --peer."
        )
    if not answer["is_member"] and not home.load_genesis().has_admission_key:
        click.echo(
            "Only a decision adds members to this network. Unless this account is one already, ask a member for\n"
            "  bflnode invite NAME            (for a new member), or\n"
            "  bflnode invite NAME --replace  (if you are a member and have lost your home),\n"
            f"and run `bflnode start --join INVITATION --home {shlex.quote(answer['home'])}`.\n"
            "To add a new member by files instead, a member runs\n"
            f"  bflnode decision draft --add-member NAME {answer['account']} 0 --send\n"
            f"and, once it is applied, `bflnode keys admit --out admission.json {answer['account']}`.\n"
            f"Then run `bflnode keys accept admission.json --home {shlex.quote(answer['home'])}`."
        )
    elif not answer["is_member"]:
        who, key = (answer["admits"], "") if answer["admits"] else ("the network's operator", "--admission-key FILE ")
        which = "This account" if is_new else "If this account is not on the chain yet, it"
        click.echo(
            f"{which} must be admitted before it can take part: have {who} run\n"
            f"  bflnode keys admit {key}--out admission.json {answer['account']}\n"
            f"and then run `bflnode keys accept admission.json --home {shlex.quote(answer['home'])}`.\n"
            "If admission is closed, or to get a vote, first ask any member for `bflnode decision draft --add-member`."
            "\nIf you are a member and have lost your home, ask for `bflnode decision draft --replace-key` first."
        )
    click.echo(f"Start the node with `bflnode start --home {shlex.quote(answer['home'])}`.")
