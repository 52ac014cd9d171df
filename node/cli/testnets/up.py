"""The command `testnet up`, which starts a testnet in the background, and first creates it if necessary."""

import json
import shlex
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from bflnode.node.cli.admin.testnet_guests import announce_address, with_address
from bflnode.node.cli.console.option_groups import GroupedCommand, OptionGroups
from bflnode.node.cli.console.options import CommandError, examples
from bflnode.node.cli.console.output import facts, notify, paragraph, reading_bar, table
from bflnode.node.config.default_home import DEFAULT_TESTNET
from bflnode.node.support.formatting import listed
from bflnode.node.support.wait_notices import long_step

from .setup import (
    MAX_NODES,
    chosen_names,
    directory_argument,
    name_argument,
    open_testnet,
    reporting_errors,
    show_counts,
    with_outcome,
)

if TYPE_CHECKING:
    from bflnode.node.testnets.folder import Testnet, TestnetOptions
    from bflnode.node.testnets.processes import NodeStatus

_LIVE_OPTIONS = ("rule", "probe_mode", "election", "validators", "faulty", "pay", "tasks")
"""The options of a testnet on the demo's digits."""


def _live_option_groups() -> OptionGroups:
    from .options import data_option_groups, live_option_groups

    return {**live_option_groups(), **data_option_groups(MAX_NODES)}


@click.command(
    cls=GroupedCommand,
    groups=_live_option_groups,
    common=("demo", *_LIVE_OPTIONS, "dataset_path", "target", "architecture"),
    epilog=examples(
        "bflnode testnet up",
        "bflnode testnet up --address 192.0.2.7",
        "bflnode testnet up --demo -v 10 --rule paa --probe-mode aggregator",
        "bflnode testnet up --demo -v 10 --pay shapley --election race --faulty 1",
        "bflnode testnet up --data patients.csv --outcome diagnosis",
        "bflnode testnet up net",
        "bflnode testnet up net node2",
    ),
)
@directory_argument
@name_argument
@click.option(
    "--address",
    metavar="HOST",
    help="This machine's IP address or host name, at which invited guests on other machines reach a new testnet.",
)
def up(directory: Path, name: str | None, address: str | None = None, **values: Any) -> None:
    """Start all nodes, or node NAME, in the background.

    DIR is ./testnet by default. If that is absent, this creates it: four nodes, which run successive tasks on
    handwritten digits until you stop them. Every second node sees the digits rotated, so that there are two groups to
    find. --demo or another option of a new testnet creates it in any DIR. With --data, it creates DIR with one task on
    your data instead. `bflnode testnet init` creates other testnets.

    With --address, it creates DIR so that `bflnode invite NAME --home DIR` can admit guests from other machines. Such a
    testnet has a pre-shared key and serves only members. A testnet that was created without an address cannot get one.

    A testnet that an earlier version created is upgraded to the latest edition, which cannot be undone.

    Returns once the nodes respond to RPC requests.
    """
    from bflnode.node.config.home import Home
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.support.private_files import NO_PERMISSIONS, lacks_permissions
    from bflnode.node.testnets import processes
    from bflnode.node.testnets.folder import remember_testnet
    from bflnode.node.testnets.task_series import keep_publishing
    from bflnode.node.testnets.upgrading import upgrade_chain

    if address == "":
        raise click.UsageError("--address is empty: give this machine's IP address or host name.")
    is_default = directory == Path(DEFAULT_TESTNET)
    is_absent = name is None and not (directory / "testnet.json").exists()
    given = _given(values)
    wanted, settings = _wanted_data(values), {key: given[key] for key in _LIVE_OPTIONS if key in given}
    is_new = is_absent and (is_default or address is not None or bool(given)) and wanted is None
    if is_absent and address and lacks_permissions(directory):
        raise CommandError(
            f"cannot make a testnet for guests in {directory}: its disk {NO_PERMISSIONS}, so other users could read "
            "its keys and the guests' updates. Give a folder on a disk that has them"
        )
    with reporting_errors():
        if is_new:
            _make_live(directory, settings, address or "")
        elif is_absent and wanted is not None:
            _make_of_data(directory, replace(wanted, address=address or ""))
        elif wanted is not None:
            _require_data(open_testnet(directory), wanted)
        loaded = open_testnet(directory)
        _require_settings(loaded, settings)
        if given.get("demo") and not loaded.options.has_planted_groups:
            raise CommandError(f"{directory} was created with other data: leave out --demo, or name a new folder")
        if address is not None:
            loaded = with_address(loaded, address)
        if loaded.options.address and name is None:
            announce_address(loaded)
        if is_default:
            remember_testnet(loaded)
        with long_step(notify, "waiting for the nodes to start"):
            found = processes.up(loaded, chosen_names(name))
        if name is None:  # a block needs the other nodes
            upgrade_chain(loaded, paragraph)
        keep_publishing(loaded)
    quoted = shlex.quote(str(directory))
    home = shlex.quote(str(found[0].home))
    is_public = load_configuration(Home(found[0].home)).rpc.public_queries
    browser = f"in a browser {found[0].rpc}/" if is_public else f"for the dashboard bflnode page --home {home}"
    invite = f"bflnode invite NAME --home {quoted}"
    if is_new:
        step = invite if address else f"bflnode start --join {quoted}"
        click.echo(f"next: {step}, or {browser}")
        return
    table(("node", "pid", "rpc", "height"), ((node.name, node.pid, node.rpc, _height(node)) for node in found))
    click.echo(f"next: bflnode testnet status {quoted}, or {browser}")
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


def _given(values: Mapping[str, Any]) -> dict[str, Any]:
    context = click.get_current_context()
    return {key: values[key] for key in values if context.get_parameter_source(key) is not ParameterSource.DEFAULT}


def _wanted_data(values: Mapping[str, Any]) -> "TestnetOptions | None":
    """The testnet that the data options of `up` describe; None without them."""
    from .options import parse_options

    context = click.get_current_context()
    if not (others := [key for key in _given(values) if key not in ("demo", *_LIVE_OPTIONS)]):
        return None
    if "dataset_path" not in others:
        flag = next(option.opts[-1] for option in context.command.params if option.name == others[0])
        raise click.UsageError(f"{flag} needs --data; `bflnode testnet init` creates other testnets.")
    return parse_options(values)


def _make_of_data(directory: Path, options: "TestnetOptions") -> None:
    from bflnode.node.testnets.homes import make_testnet

    _require_new(directory)
    options = with_outcome(options)
    with reading_bar() as progress:
        made = make_testnet(directory, options, progress, notify)
    paragraph(f"made {directory}: {len(made.nodes)} nodes with one task of {made.options.rounds} rounds")
    show_counts(made)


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
    notify(
        "The testnet exists, and its nodes keep the data that they got when it was created. For a changed table or "
        "schema.toml, name a new folder."
    )


def _show_end(loaded: "Testnet", node: "NodeStatus") -> None:
    """Say that a testnet's tasks have ended, or when a live testnet's only task will end."""
    from bflnode.node.queries.reader import open_reader
    from bflnode.node.testnets.task_series import is_endless

    with open_reader(loaded.home(node.name)) as reader:
        tasks = reader.tasks()
    anew = "To start anew, stop the testnet, delete its folder and create it again."
    if is_endless(loaded.options) or any(task.get("is_outdated") for task in tasks):  # `upgrade_chain` reports those
        return
    if tasks and all(task["status"] in ("done", "cancelled") for task in tasks):
        paragraph(f"All tasks have ended; `bflnode task publish` adds one. {anew}")
    elif loaded.options.is_live and not loaded.options.repeats and loaded.options.tasks == 1:
        paragraph(f"Its task ends after {loaded.options.rounds:,} rounds. {anew}")


def _require_settings(loaded: "Testnet", values: Mapping[str, Any]) -> None:
    """Refuse an option that differs from the testnet's setting, which its genesis has fixed."""
    for key, value in values.items():
        if value != (actual := _genesis_settings(loaded)[key]):
            flag = f"--{key.replace('_', '-')}"
            created = f"without {flag}" if actual is None else f"with {flag} {actual}"
            raise CommandError(
                f"{loaded.directory} was created {created}: leave out {flag}, or run this command in another folder "
                "to create a new testnet"
            )


def _genesis_settings(loaded: "Testnet") -> dict[str, Any]:
    from bflnode.consensus.chain.terms import Election
    from bflnode.consensus.economy.round_pay import pay_of
    from bflnode.node.workers.aggregation.job_planning import choice_name

    task = loaded.homes[0].load_genesis().tasks[0]
    election = Election.CACC if task.terms is None else task.terms.election
    choices = {"rule": task.specification.rule, "election": election, "pay": pay_of(task.terms)}
    choices["probe_mode"] = task.specification.probe_mode
    tasks = loaded.options.tasks if loaded.options.tasks > 1 else None
    sizes = {"validators": loaded.options.validators, "faulty": loaded.options.faulty, "tasks": tasks}
    return {key: choice_name(choice.name) for key, choice in choices.items()} | sizes


def _require_new(directory: Path) -> None:
    from bflnode.node.config.home import HomeError
    from bflnode.node.testnets.folder import require_unused

    try:
        require_unused(directory.absolute())
    except HomeError as error:
        cause = str(error).rsplit(": ", 1)[0]  # its advice is for `testnet init -o`
        remains = ", or delete the remains of that testnet" if any(directory.glob("node[0-9]*")) else ""
        raise CommandError(f"{cause}: run this command in another folder{remains}") from error


def _make_live(directory: Path, values: Mapping[str, Any], address: str) -> None:
    from bflnode.fl.data.planted_groups import GROUPS
    from bflnode.node.testnets.demo import check_demo_size, founders_in, live_options
    from bflnode.node.testnets.faulty_nodes import faulty_names
    from bflnode.node.testnets.folder import UPDATE_SCALE
    from bflnode.node.testnets.homes import make_testnet

    _require_new(directory)
    options = replace(live_options(**values), address=address)
    check_demo_size(nodes := options.nodes)
    made = make_testnet(directory, options)
    members = {group: founders_in(group, nodes) for group in GROUPS}
    groups = (f"{listed(names)} {'have' if names[1:] else 'has'} {group} digits" for group, names in members.items())
    series = f"restart the task {options.dataset} every" if options.tasks == 1 else f"run {options.tasks} tasks of"
    paragraph(f"made {directory}: {nodes} nodes that {series} {options.rounds} rounds")
    lines = list(zip(("two groups:", ""), groups, strict=True))
    if faulty := faulty_names(made):
        lines.append(("faulty:", f"the updates of {listed(faulty)} are multiplied by {UPDATE_SCALE:g}"))
    facts(lines)
    down = "bflnode testnet down" + f" {shlex.quote(str(directory))}" * (directory != Path(DEFAULT_TESTNET))
    paragraph(f"It runs until `{down}`, and takes more disk space with every round.")


def _height(node: "NodeStatus") -> object:
    return None if node.status is None else node.status["height"]
