"""The `bflnode testnet` commands, which run a whole network on this machine."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.admin.debug import log_options, print_logs
from bflnode.node.cli.console.option_groups import GroupedCommand
from bflnode.node.cli.console.options import OwnPath, examples, full_option, json_option
from bflnode.node.cli.console.output import emit, notify, paragraph, reading_bar, table
from bflnode.node.support.wait_notices import long_step

from .run import report, resume, run
from .setup import (
    COMMON_OPTIONS,
    chosen_names,
    creation_options,
    directory_argument,
    name_argument,
    open_testnet,
    print_indented,
    reporting_errors,
    show_counts,
    with_outcome,
)
from .up import up

if TYPE_CHECKING:
    from bflnode.node.testnets.processes import NodeStatus


@click.group(
    epilog=examples(
        "bflnode testnet up",
        "bflnode testnet run",
        "bflnode testnet run --data patients.csv --outcome diagnosis",
        "bflnode testnet init -v 4 -o net",
        "bflnode testnet up net",
    )
)
def testnet() -> None:
    """Create and run a test network on this machine.

    The testnet's folder DIR is ./testnet by default. In other commands, `--home DIR` means its first node;
    only `data withdraw` reaches all nodes.
    """


testnet.add_command(up)
testnet.add_command(run)
testnet.add_command(resume)
testnet.add_command(report)


@testnet.command(
    cls=GroupedCommand,
    groups=creation_options,
    common=COMMON_OPTIONS,
    epilog=examples(
        "bflnode testnet init -v 4 -o net",
        "bflnode testnet init -v 20 --alpha 0.1 -o net",
        "bflnode testnet init --data photos -o net",
    ),
)
@click.option("-o", "--output", type=OwnPath(), required=True, help="New folder for the testnet's files.")
@click.option("--compose", is_flag=True, help="Also write a compose.yml that runs each node in a container.")
def init(output: Path, compose: bool, **values: Any) -> None:
    """Create the genesis, and a home with data for each node."""
    from bflnode.consensus.chain.terms import compresses
    from bflnode.node.privacy.guarantee import founding_privacy_text
    from bflnode.node.task_profile import profile_of
    from bflnode.node.tasks.notes import privacy_note, visibility_text
    from bflnode.node.testnets.compose import write_compose_file
    from bflnode.node.testnets.homes import make_testnet
    from bflnode.node.testnets.models import founding_model, runs_in_containers
    from bflnode.node.workers.aggregation.job_planning import optimiser_text, rule_text

    from .options import parse_options

    options = parse_options(values)
    if compose and not runs_in_containers(options):
        raise click.UsageError("containers cannot reach a recipe's --sites, --data or --python: leave out --compose.")
    with reporting_errors(values["task"]):
        options = with_outcome(options)
        with reading_bar() as progress:
            made = make_testnet(output, options, progress, click.echo)
    genesis = made.homes[0].load_genesis()
    task, model = genesis.tasks[0].specification, founding_model(made.homes[0])
    names = ", ".join(made.nodes) if options.sites else f"{made.nodes[0]} to {made.nodes[-1]}"
    paragraph(f"made {output}: {len(made.nodes)} nodes ({names}), chain {genesis.name}")
    show_counts(made)
    if made.options.clients:
        click.echo(f"  validators: {made.options.validators}; the other {made.options.clients} train and follow")
    terms, profile = genesis.tasks[0].terms, profile_of(genesis.tasks[0])
    clusters = "chosen by the data" if terms is not None and terms.adapts_clusters else task.clusters
    method = f"{rule_text(task, terms)}, clusters {clusters}" if profile.has_clusters else profile.label
    method += (", compressed updates" if compresses(terms) else "") + optimiser_text(terms)
    click.echo(f"  task {task.name}: {task.rounds} rounds, {model.label}, {method}")
    if not profile.has_clusters:
        print_indented(f"visibility: {visibility_text(terms)}")
    if privacy := founding_privacy_text(genesis) or privacy_note(terms, model.manifest):
        print_indented(f"privacy: {privacy}")
    click.echo(f"  chain id {genesis.chain_id.hex()}")
    if not options.is_founded:
        click.echo(f"  {output / 'admission.key'} admits further nodes, whose data is in {output / 'spare'}")
    if compose:
        click.echo(f"  {write_compose_file(made)} runs them in containers: `docker compose up` in {output}")
    click.echo(f"next: bflnode testnet up {shlex.quote(str(output))}")


@testnet.command(epilog=examples("bflnode testnet down net", "bflnode testnet down net node2"))
@directory_argument
@name_argument
def down(directory: Path, name: str | None) -> None:
    """Stop all running nodes, or node NAME."""
    from bflnode.node.testnets import processes
    from bflnode.storage.home_lock import running_pid

    with reporting_errors():
        loaded = open_testnet(directory)
        homes = loaded.homes if name is None else (loaded.home(name),)
        running = sum(running_pid(home.root) is not None for home in homes)
        with long_step(notify, "waiting for the nodes to exit"):
            killed = processes.down(loaded, chosen_names(name))
    for node in killed:
        click.echo(f"{node} ignored SIGTERM and was killed", err=True)
    if running:
        click.echo(f"{name or ('1 node' if running == 1 else f'{running} nodes')} stopped")
    else:
        click.echo(f"{name or 'every node'} was stopped already")
    for guest, home in loaded.guests.items() if name is None else ():
        if running_pid(home.root) is not None:
            paragraph(f"{guest} still runs: stop it with `bflnode stop --home {shlex.quote(str(home.root))}`")


@testnet.command(epilog=examples("bflnode testnet status net", "bflnode testnet status net --json"))
@directory_argument
@name_argument
@json_option
@full_option
def status(directory: Path, name: str | None, as_json: bool, is_full: bool = False) -> None:
    """Show the status of all nodes, or of node NAME.

    The accuracy is that of each node's model after its last local training. --full adds the RPC address and the id of
    the last block.
    """
    from bflnode.node.config.testnet_file import node_homes
    from bflnode.node.testnets import processes

    found = processes.statuses_of(node_homes(directory, name, "testnet status"))
    emit([node.to_json() for node in found], as_json, lambda _: _show_statuses(found, is_full=is_full))


def _show_statuses(nodes: Sequence["NodeStatus"], *, is_full: bool) -> None:
    from bflnode.node.api.named_metrics import has_custom_metrics
    from bflnode.node.config.home import Home

    entries = (node.status["accuracy"] for node in nodes if node.status and node.status["accuracy"])
    metric = "metric" if any(map(has_custom_metrics, entries)) else "accuracy"
    headings = ("node", "pid", "height", "round", "phase", "peers", metric, "balance")
    table(headings, map(_status_row, nodes))
    if is_full:
        table(("node", "rpc", "head"), ((one.name, one.rpc, one.status and one.status["head"][:12]) for one in nodes))
    for node in nodes:
        if node.error:
            click.echo(f"{node.name}: {node.error}", err=True)
        elif node.pid and node.status and node.status["advice"]:
            from bflnode.node.config.account_labels import with_names
            from bflnode.node.config.account_names import known_names

            click.echo(f"{node.name}: {with_names(node.status['advice'], known_names(Home(node.home)))}", err=True)


def _status_row(node: "NodeStatus") -> tuple[object, ...]:
    from bflnode.node.cli.console.measures import metric_cell
    from bflnode.node.support.formatting import plain_tokens

    known, found = (node.name, node.pid or "down"), node.status
    if found is None:
        return (*known, *["-"] * 6)
    round_ = f"{found['settled_rounds']} settled" if found["round"] is None else f"{found['round']}/{found['rounds']}"
    post = metric_cell(found["accuracy"], "post")
    # A stopped node's home holds the phase in which it stopped: the others are elsewhere by now.
    doing = (found["phase"], found["peers"]) if node.pid else ("-", "-")
    return (*known, found["height"], round_, *doing, post, plain_tokens(found["balance"]))


@testnet.command(epilog=examples("bflnode testnet logs net -n 5", "bflnode testnet logs net node2 -f"))
@directory_argument
@name_argument
@log_options
def logs(directory: Path, name: str | None, follow: bool, lines: int) -> None:
    """Print the last log lines of all nodes, or of node NAME."""
    from bflnode.node.config.testnet_file import node_homes

    print_logs(node_homes(directory, name, "testnet logs"), lines, follow=follow)


@testnet.command(epilog=examples("bflnode testnet add net"))
@directory_argument
def add(directory: Path) -> None:
    """Add a node, and start it if the testnet is running."""
    from bflnode.node.testnets import processes
    from bflnode.node.testnets.homes import add_node

    with reporting_errors():
        loaded = open_testnet(directory)
        is_up = processes.is_up(loaded)
        grown, home = add_node(loaded)
        name = home.root.name
        click.echo(f"made {home.root}: admitted with 5 tokens, its data in {home.shard}")
        if is_up and loaded.options.address:
            notify("The other nodes take its tasks automatically from their next start on.")
        if is_up:
            with long_step(notify, f"waiting for {name} to start"):
                (node,) = processes.up(grown, (name,))
            click.echo(f"{name} runs: process {node.pid}, RPC {node.rpc}")
    if not is_up:
        click.echo(f"next: bflnode testnet up {shlex.quote(str(directory))} {name}")
