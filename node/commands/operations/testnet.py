"""The `bflnode testnet` commands, which run a whole network on this machine."""

import json
import shlex
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click
from click.core import ParameterSource

from bflnode.node.commands.console.option_groups import GroupedCommand, OptionGroups
from bflnode.node.commands.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    OwnPath,
    examples,
    full_option,
    json_option,
)
from bflnode.node.commands.console.output import emit, facts, notify, paragraph, printable, reading_bar, table
from bflnode.node.config.default_home import DEFAULT_TESTNET
from bflnode.node.wait_notices import long_step

from ._testnet_guests import announce_address, with_address
from .debug import log_options, print_logs

if TYPE_CHECKING:
    from bflnode.node.testnets.folder import Testnet, TestnetOptions
    from bflnode.node.testnets.processes import NodeStatus

Function = TypeVar("Function", bound=Callable[..., Any])

DATASETS = ("digits", "fashion-mnist", "mnist", "cifar10", "cifar100", "svhn", "imagefolder", "npz")

COMMON_OPTIONS = (
    *("validators", "rounds", "dataset_path", "target", "dataset", "sites"),
    *("architecture", "epsilon", "encoder", "recipe", "task", "assignments"),
)
"""The dozen options in `--help`, by parameter name. A new task setting needs no option: `--set` takes every one."""

MAX_NODES = 64
"""Validators on one machine: their traffic grows with the square of their number."""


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


def _option_groups() -> OptionGroups:
    from .testnet_options import option_groups

    return option_groups(DATASETS, MAX_NODES)


@contextmanager
def _complaining(task_file: Path | None = None) -> Iterator[None]:
    """Turn what can go wrong with a testnet into one line, after the end of the log in question."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.models.architectures import UnknownArchitecture
    from bflnode.node.config.toml_file import TomlFileError
    from bflnode.node.tasks.builder import OrderError
    from bflnode.node.testnets.processes import TestnetError
    from bflnode.node.testnets.report import ReportError
    from bflnode.node.workers.launcher_messages import LauncherError

    try:
        yield
    except TestnetError as error:
        for line in error.log:
            click.echo(f"  | {line}", err=True)
        raise CommandError(str(error)) from error
    except (TomlFileError, OrderError) as error:
        if task_file is None:
            raise
        raise CommandError(f"{task_file}, with the other options: {error}") from error
    except (DatasetError, UnknownArchitecture, LauncherError, ReportError) as error:
        raise CommandError(str(error)) from error


def _load(directory: Path) -> "Testnet":
    from bflnode.node.testnets.folder import load_testnet

    context = click.get_current_context()
    return load_testnet(directory, "" if context.params.get("name") else f"testnet {context.command.name}")


def _with_outcome(options: "TestnetOptions") -> "TestnetOptions":
    """In a terminal, ask for a table's missing outcome. Elsewhere, creating the testnet fails with the candidates."""
    if not (options.data and sys.stdin.isatty() and sys.stderr.isatty()):
        return options
    from bflnode.node.testnets.one_dataset import outcome_question

    with reading_bar() as progress:
        question = outcome_question(options, progress)
    if not question:
        return options
    notify(printable(question))
    return replace(options, target=click.prompt("Column to predict (--outcome)", err=True).strip("'"))


def _show_counts(made: "Testnet") -> None:
    from bflnode.node.testnets.trial_summary import counts_text

    if made.samples is not None:
        _indented(counts_text(made.samples, asdict(made.options)))


_directory = click.argument("directory", metavar="[DIR]", type=OwnPath(), default=DEFAULT_TESTNET)
_name = click.argument("name", required=False)


def _names(name: str | None) -> tuple[str, ...]:
    return () if name is None else (name,)


@testnet.command(
    cls=GroupedCommand,
    groups=_option_groups,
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
    from bflnode.node.workers.aggregation_jobs import rule_text
    from bflnode.node.workers.optimiser_jobs import optimiser_text

    from .testnet_options import parse_options

    options = parse_options(values)
    if compose and not runs_in_containers(options):
        raise click.UsageError("containers cannot reach a recipe's --sites, --data or --python: leave out --compose.")
    with _complaining(values["task"]):
        options = _with_outcome(options)
        with reading_bar() as progress:
            made = make_testnet(output, options, progress, click.echo)
    genesis = made.homes[0].load_genesis()
    task, model = genesis.tasks[0].specification, founding_model(made.homes[0])
    names = ", ".join(made.nodes) if options.sites else f"{made.nodes[0]} to {made.nodes[-1]}"
    paragraph(f"made {output}: {len(made.nodes)} nodes ({names}), chain {genesis.name}")
    _show_counts(made)
    if made.options.clients:
        click.echo(f"  validators: {made.options.validators}; the other {made.options.clients} train and follow")
    terms, profile = genesis.tasks[0].terms, profile_of(genesis.tasks[0])
    clusters = "chosen by the data" if terms is not None and terms.adapts_clusters else task.clusters
    method = f"{rule_text(task, terms)}, clusters {clusters}" if profile.has_clusters else profile.label
    method += (", compressed updates" if compresses(terms) else "") + optimiser_text(terms)
    click.echo(f"  task {task.name}: {task.rounds} rounds, {model.label}, {method}")
    if not profile.has_clusters:
        _indented(f"visibility: {visibility_text(terms)}")
    if privacy := founding_privacy_text(genesis) or privacy_note(terms, model.manifest):
        _indented(f"privacy: {privacy}")
    click.echo(f"  chain id {genesis.chain_id.hex()}")
    if not options.is_founded:
        click.echo(f"  {output / 'admission.key'} admits further nodes, whose data is in {output / 'spare'}")
    if compose:
        click.echo(f"  {write_compose_file(made)} runs them in containers: `docker compose up` in {output}")
    click.echo(f"next: bflnode testnet up {shlex.quote(str(output))}")


def _indented(text: str) -> None:
    """Print a line of `init`'s summary, wrapped in a terminal."""
    facts([("", text)])


def _live_option_groups() -> OptionGroups:
    from .testnet_options import data_option_groups, live_option_groups

    return {**live_option_groups(), **data_option_groups(MAX_NODES)}


@testnet.command(
    cls=GroupedCommand,
    groups=_live_option_groups,
    common=("rule", "election", "dataset_path", "target", "architecture"),
    epilog=examples(
        "bflnode testnet up",
        "bflnode testnet up --address 192.0.2.7",
        "bflnode testnet up --rule paa",
        "bflnode testnet up --election race",
        "bflnode testnet up --data patients.csv --outcome diagnosis",
        "bflnode testnet up net",
        "bflnode testnet up net node2",
    ),
)
@_directory
@_name
@click.option(
    "--address",
    metavar="HOST",
    help="This machine's IP address or host name, at which invited guests on other machines reach a new testnet.",
)
def up(directory: Path, name: str | None, address: str | None = None, **values: Any) -> None:
    """Start all nodes, or node NAME, in the background.

    DIR is ./testnet by default. If that is absent, this creates it: four nodes in two planted groups, which run
    successive tasks on handwritten digits until you stop them. With --data, it creates DIR with one task on your data
    instead. `bflnode testnet init` creates other testnets.

    With --address, it creates DIR so that `bflnode invite NAME --home DIR` can admit guests from other machines. Such a
    testnet has a pre-shared key and serves only members. A testnet that was created without an address cannot get one.

    Returns once the nodes respond to RPC requests.
    """
    from bflnode.node.testnets import processes
    from bflnode.node.testnets.folder import remember_testnet

    if address == "":
        raise click.UsageError("--address is empty: give this machine's IP address or host name.")
    is_default = directory == Path(DEFAULT_TESTNET)
    is_absent = name is None and not (directory / "testnet.json").exists()
    wanted, settings = _wanted_data(values), {key: values[key] for key in ("rule", "election")}
    is_new = is_absent and (is_default or address is not None) and wanted is None
    with _complaining():
        if is_new:
            _make_live(directory, settings, address or "")
        elif is_absent and wanted is not None:
            _make_of_data(directory, replace(wanted, address=address or ""))
        elif wanted is not None:
            _require_data(_load(directory), wanted)
        loaded = _load(directory)
        _require_settings(loaded, settings)
        if address is not None:
            loaded = with_address(loaded, address)
        if loaded.options.address and name is None:
            announce_address(loaded)
        if is_default:
            remember_testnet(loaded)
        with long_step(notify, "waiting for the nodes to start"):
            found = processes.up(loaded, _names(name))
    quoted = shlex.quote(str(directory))
    invite = f"bflnode invite NAME --home {quoted}"
    if is_new:
        step = invite if address else f"bflnode start --join {quoted}"
        click.echo(f"next: {step}, or in a browser {found[0].rpc}/")
        return
    table(("node", "pid", "rpc", "height"), ((node.name, node.pid, node.rpc, _height(node)) for node in found))
    click.echo(f"next: bflnode testnet status {quoted}, or in a browser {found[0].rpc}/")
    facts(
        [
            ("  join it", f"bflnode start --join {quoted}" + " --data PATH" * loaded.options.is_founded),
            *[("  invite a guest", invite)] * bool(loaded.options.address),
            ("  inspect it", f"bflnode rounds --home {quoted}"),
            *[("  export its model", f"bflnode model export --home {quoted}")] * bool(loaded.options.data),
            ("  stop it", f"bflnode testnet down {quoted}"),
        ]
    )
    if name is None:  # a single node that has just started may not have caught up
        _show_end(loaded, found[0])


def _wanted_data(values: Mapping[str, Any]) -> "TestnetOptions | None":
    """The testnet that the data options of `up` describe; None without them."""
    from .testnet_options import parse_options

    context = click.get_current_context()
    given = [key for key in values if context.get_parameter_source(key) is not ParameterSource.DEFAULT]
    if not (others := [key for key in given if key not in ("rule", "election")]):
        return None
    if "dataset_path" not in others:
        flag = next(option.opts[-1] for option in context.command.params if option.name == others[0])
        raise click.UsageError(f"{flag} needs --data; `bflnode testnet init` creates other testnets.")
    return parse_options(values)


def _make_of_data(directory: Path, options: "TestnetOptions") -> None:
    from bflnode.node.testnets.homes import make_testnet

    _require_new(directory)
    options = _with_outcome(options)
    with reading_bar() as progress:
        made = make_testnet(directory, options, progress, notify)
    paragraph(f"made {directory}: {len(made.nodes)} nodes with one task of {made.options.rounds} rounds")
    _show_counts(made)


def _require_data(loaded: "Testnet", wanted: "TestnetOptions") -> None:
    """Refuse data options that differ from those of an existing testnet."""
    from bflnode.node.tasks.task_file import AUTO
    from bflnode.node.testnets.auto.resolution import with_settings
    from bflnode.node.testnets.folder import TestnetOptions

    if wanted.agreed.get("architecture") == AUTO:
        wanted = with_settings(wanted, loaded.options.auto_settings)
    stored, default = asdict(loaded.options), asdict(TestnetOptions())
    given = {key: value for key, value in asdict(wanted).items() if value != default[key]}
    if any(
        json.dumps(value, sort_keys=True) != json.dumps(stored[key], sort_keys=True) for key, value in given.items()
    ):
        raise CommandError(
            f"{loaded.directory} was created with other data or options: leave them out, or name a new folder, as in "
            "`bflnode testnet up NEW-FOLDER --data PATH`"
        )
    notify("The testnet exists, and its nodes keep the data that they got when it was created.")


def _show_end(loaded: "Testnet", node: "NodeStatus") -> None:
    """Say that a testnet's tasks have ended, or when a live testnet's only task will."""
    from bflnode.node.queries.reader import open_reader

    with open_reader(loaded.home(node.name)) as reader:
        tasks = reader.tasks()
    anew = "To start anew, stop the testnet, delete its folder and create it again."
    if tasks and all(task["status"] in ("done", "cancelled") for task in tasks):
        paragraph(f"All tasks have ended; `bflnode task publish` adds one. {anew}")
    elif loaded.options.is_live and not loaded.options.repeats:
        paragraph(f"Its task ends after {loaded.options.rounds:,} rounds. {anew}")


def _require_settings(loaded: "Testnet", values: Mapping[str, str]) -> None:
    """Refuse an option that differs from the testnet's setting, which its genesis has fixed."""
    context = click.get_current_context()
    for key, value in values.items():
        if context.get_parameter_source(key) is ParameterSource.DEFAULT:
            continue
        if value != (actual := _genesis_settings(loaded)[key]):
            raise CommandError(
                f"{loaded.directory} was created with --{key} {actual}: leave out --{key}, or run this command in "
                "another folder to create a new testnet"
            )


def _genesis_settings(loaded: "Testnet") -> dict[str, str]:
    from bflnode.consensus.chain.terms import Election
    from bflnode.node.workers.aggregation_jobs import choice_name

    task = loaded.homes[0].load_genesis().tasks[0]
    election = Election.CACC if task.terms is None else task.terms.election
    return {"rule": choice_name(task.specification.rule.name), "election": choice_name(election.name)}


def _require_new(directory: Path) -> None:
    from bflnode.node.config.home import HomeError
    from bflnode.node.testnets.folder import require_unused

    try:
        require_unused(directory.absolute())
    except HomeError as error:
        cause = str(error).rpartition(": ")[0]  # its advice is for `testnet init -o`
        remains = ", or delete the remains of that testnet" if any(directory.glob("node[0-9]*")) else ""
        raise CommandError(f"{cause}: run this command in another folder{remains}") from error


def _make_live(directory: Path, values: Mapping[str, str], address: str) -> None:
    from bflnode.fl.data.planted_groups import GROUPS
    from bflnode.node.testnets.demo import LIVE_DISK_MB_PER_HOUR, founders_in, live_options
    from bflnode.node.testnets.homes import make_testnet

    _require_new(directory)
    made = make_testnet(directory, replace(live_options(**values), address=address))
    nodes, options = len(made.nodes), made.options
    groups = (f"{' and '.join(founders_in(group, nodes))} have {group} digits" for group in GROUPS)
    paragraph(f"made {directory}: {nodes} nodes that restart the task {options.dataset} every {options.rounds} rounds")
    facts(zip(("planted groups:", ""), groups, strict=True))
    down = "bflnode testnet down" + f" {shlex.quote(str(directory))}" * (directory != Path(DEFAULT_TESTNET))
    paragraph(f"It runs until `{down}`, and grows by about {LIVE_DISK_MB_PER_HOUR} MB per hour.")


def _height(node: "NodeStatus") -> object:
    return None if node.status is None else node.status["height"]


@testnet.command(epilog=examples("bflnode testnet down net", "bflnode testnet down net node2"))
@_directory
@_name
def down(directory: Path, name: str | None) -> None:
    """Stop all running nodes, or node NAME."""
    from bflnode.node.testnets import processes
    from bflnode.storage.home_lock import running_pid

    with _complaining():
        loaded = _load(directory)
        homes = loaded.homes if name is None else (loaded.home(name),)
        running = sum(running_pid(home.root) is not None for home in homes)
        with long_step(notify, "waiting for the nodes to exit"):
            killed = processes.down(loaded, _names(name))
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
@_directory
@_name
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
            from bflnode.node.config.account_names import known_names, with_names

            click.echo(f"{node.name}: {with_names(node.status['advice'], known_names(Home(node.home)))}", err=True)


def _status_row(node: "NodeStatus") -> tuple[object, ...]:
    from bflnode.node.commands.console.measures import metric_cell
    from bflnode.node.formatting import plain_tokens

    known, found = (node.name, node.pid or "down"), node.status
    if found is None:
        return (*known, *["-"] * 6)
    round_ = f"{found['settled_rounds']} settled" if found["round"] is None else f"{found['round']}/{found['rounds']}"
    post = metric_cell(found["accuracy"], "post")
    # A stopped node's home holds the phase in which it stopped: the others are elsewhere by now.
    doing = (found["phase"], found["peers"]) if node.pid else ("-", "-")
    return (*known, found["height"], round_, *doing, post, plain_tokens(found["balance"]))


@testnet.command(epilog=examples("bflnode testnet logs net -n 5", "bflnode testnet logs net node2 -f"))
@_directory
@_name
@log_options
def logs(directory: Path, name: str | None, follow: bool, lines: int) -> None:
    """Print the last log lines of all nodes, or of node NAME."""
    from bflnode.node.config.testnet_file import node_homes

    print_logs(node_homes(directory, name, "testnet logs"), lines, follow=follow)


@testnet.command(epilog=examples("bflnode testnet add net"))
@_directory
def add(directory: Path) -> None:
    """Add a node, and start it if the testnet is running."""
    from bflnode.node.testnets import processes
    from bflnode.node.testnets.homes import add_node

    with _complaining():
        loaded = _load(directory)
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


@testnet.command(
    cls=GroupedCommand,
    groups=_option_groups,
    common=COMMON_OPTIONS,
    epilog=examples(
        "bflnode testnet run",
        "bflnode testnet run --data patients.csv --outcome diagnosis",
        "bflnode testnet run --data photos --architecture auto",
        "bflnode testnet run --rule paa --faulty 1",
        "bflnode testnet run --rule paa --probe-mode aggregator",
        "bflnode testnet run --pay shapley --election race --faulty 1 --tasks 3",
        "bflnode testnet run -v 10 --rounds 20 --alpha 0.1 --clusters 4 --keep net",
        "bflnode testnet run --dataset fashion-mnist --samples 3000 --json",
        "bflnode testnet run -v 4 --clients 60",
        "bflnode testnet run --epsilon 2",
        "bflnode testnet run --task-file task.toml --set reward=5",
        "bflnode testnet run --sites clinics --outcome diagnosis",
        "bflnode testnet run --sites clinics --outcome diagnosis --shared-noise",
        "bflnode testnet run --sites clinics --outcome died --time days --columns age,sex --analysis cox",
        "bflnode testnet run --secure-aggregation",
        "bflnode testnet run --sites photos --encoder dinov2-small",
        "bflnode testnet run --sites banks --outcome label --text text --encoder minilm",
        "bflnode testnet run --recipe my-recipe",
    ),
)
@click.option(
    "--keep",
    type=OwnPath(),
    help="New folder in which to keep the testnet. Default: NAME-trial for your --data, otherwise a temporary one.",
)
@click.option(
    "--tasks",
    type=click.IntRange(min=1),
    default=1,
    metavar="N",
    help="Number of successive tasks from one requester, on the demo's data. Reputation changes when a task ends.",
)
@json_option
@full_option
def run(keep: Path | None, as_json: bool, is_full: bool = False, **values: Any) -> None:
    """Create a testnet, run its task, verify it and report.

    Without options about data, model, training or size, this is the demo: five nodes in two planted groups, with 30
    upright or rotated digits each. They train for 30 epochs per round, or 100 with --rule paa. Its report fits one
    screen.

    With --data, the nodes found a network on random parts of your dataset; images train for 10 rounds. The report
    names any trial to run next, and ends with the command that exports the model.

    Exit code 0 if every check passes, 4 if one fails. Ctrl-C stops all nodes; `bflnode testnet resume` continues.
    """
    from bflnode.node.testnets.one_dataset import trial_folder
    from bflnode.node.testnets.run import run_testnet
    from bflnode.node.testnets.running.resuming import advising_to_resume, earlier_trial_text

    from .progress import open_view
    from .testnet_options import parse_options

    options = parse_options(values, is_demo=True)
    earlier = ""
    with ExitStack() as stack:
        stack.enter_context(_complaining(values["task"]))
        _interrupt_on_signals()
        options = _with_outcome(options)
        if keep is None and options.data:
            keep = stack.enter_context(trial_folder(options.data))
            if earlier := earlier_trial_text(keep):
                notify(earlier)
        stack.enter_context(advising_to_resume(keep))
        folder = keep or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bflnet-")))
        view = stack.enter_context(open_view())
        report = run_testnet(folder.absolute(), options, view)
    _show_run(report, keep, as_json=as_json, is_full=is_full, remark=earlier)


@testnet.command(epilog=examples("bflnode testnet resume patients-trial"))
@_directory
@json_option
@full_option
def resume(directory: Path, as_json: bool, is_full: bool = False) -> None:
    """Continue an interrupted run, verify it and report.

    The nodes keep their data, settings and finished rounds. They must be stopped.

    Exit code 0 if every check passes, 4 if one fails. Ctrl-C stops all nodes.
    """
    from bflnode.node.testnets.run import resume_testnet
    from bflnode.node.testnets.running.resuming import advising_to_resume

    from .progress import open_view

    _interrupt_on_signals()
    with _complaining(), advising_to_resume(directory), open_view() as view:
        report = resume_testnet(_load(directory), view)
    _show_run(report, directory, as_json=as_json, is_full=is_full)


def _show_run(report: dict[str, Any], keep: Path | None, *, as_json: bool, is_full: bool, remark: str = "") -> None:
    from bflnode.node.testnets.trial_summary import embedding_cache_text

    from .report_text import print_report, print_summary

    emit(report, as_json, print_report if is_full else print_summary)
    if remark and not as_json:
        paragraph(remark)
    if not as_json and (cache := embedding_cache_text(report)):
        paragraph(cache)
    if keep is not None and not as_json and (report["options"]["data"] or report["options"]["sites"]):
        from ._trial_home import show_network_commands

        show_network_commands(keep)
    if keep is not None and not as_json and not _show_export(report, keep):
        paragraph(
            f"kept in {keep}: inspect it with "
            f"`bflnode rounds --home {shlex.quote(str(keep / report['balances'][0]['node']))}`"
        )
    _exit_by(report)


def _show_export(report: dict[str, Any], folder: Path) -> bool:
    """End the report on a user's dataset with the export command; False if it has none."""
    from bflnode.node.testnets._advised_model import advised_model
    from bflnode.node.testnets._repair import RESULT_CHECK
    from bflnode.node.testnets.trial_summary import export_command

    is_lost = any(check["id"] == RESULT_CHECK for check in report["checks"])
    command = export_command(report, folder) if report["options"]["data"] and not is_lost else ""
    if command and (advised := advised_model(report)):
        details = f"`bflnode testnet report {shlex.quote(str(folder))} --full` shows all details"
        export = f"Export the {advised.kind} model:"
        paragraph(f"{folder} keeps a copy of the data; {details}. {export}")
        click.echo(f"  {printable(command)}")
    return bool(command)


def _interrupt_on_signals() -> None:
    for number in (signal.SIGTERM, signal.SIGHUP):  # a supervisor, a closed terminal: as clean as Ctrl-C
        signal.signal(number, _interrupt)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    raise KeyboardInterrupt


@testnet.command(epilog=examples("bflnode testnet report net", "bflnode testnet report net --json"))
@_directory
@json_option
@full_option
def report(directory: Path, as_json: bool, is_full: bool = False) -> None:
    """Verify a stopped testnet from its genesis and report.

    A damaged or missing result is first restored, from another home or from the stored updates.

    Exit code 0 if every check passes, 4 if one fails.
    """
    from bflnode.node.testnets.report import make_report

    from .report_text import print_report, print_summary

    with _complaining():
        made = make_report(_load(directory)).to_json()
    emit(made, as_json, print_report if is_full else print_summary)
    if not as_json:
        _show_export(made, directory)
    _exit_by(made)


def _exit_by(report: dict[str, Any]) -> None:
    if not report["passed"]:
        click.get_current_context().exit(VERIFICATION_FAILED)
