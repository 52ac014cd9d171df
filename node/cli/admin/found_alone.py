"""`found --name`: one organisation founds a network, and invites the others later."""

import shlex
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.guest_link import release_link
from bflnode.node.cli.console.options import CommandError, Function, OwnPath
from bflnode.node.cli.console.output import emit, facts, paragraph, reading_bar
from bflnode.node.cli.datasets.data_policy import print_warnings
from bflnode.node.cli.datasets.data_tables import offer_options
from bflnode.node.cli.datasets.tables import answers_option, unit_option
from bflnode.node.cli.datasets.unlisted_values import unlisted_option
from bflnode.node.config.default_home import DEFAULT_HOME

from .new_home import JoinRequest, describe_home, home_facts, home_json, host_only, note_existing_home, show_terms
from .node import start

if TYPE_CHECKING:
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.node.config.home import Home
    from bflnode.node.membership.founding.initialisation import NewHome

FOUNDER_OPTIONS = (
    *("name", "address", "data", "start", "schema", "answers", "unit"),
    *("columns", "exclude", "host", "port", "rpc_port", "accept_unlisted"),
)
"""The parameters of `founder_options`."""

_PORT = click.IntRange(0, 65535)

_OPTIONS = (
    click.option("--name", help="Your organisation's name: founds a network in which you are the first member."),
    click.option(
        "--address",
        callback=host_only,
        help="IP address or host name at which members reach your node; default: 127.0.0.1, this machine only.",
    ),
    click.option("--data", metavar="PATH|KIND[:PATH]", help="Your dataset, such as a table or a folder of images."),
    click.option("--start", is_flag=True, help="Also start your node, in the background."),
    click.option(
        "--schema",
        type=OwnPath(),
        metavar="FILE|TRIAL",
        help="The network's data dictionary, or a trial's folder, which also gives the default of --unit. Default: "
        "drafted from your table.",
    ),
    answers_option,
    unlisted_option,
    unit_option,
    offer_options,
    click.option("--host", callback=host_only, help="Address to listen on; default: all interfaces with --address."),
    click.option("--port", type=_PORT, help="Port for peer connections; default: 26656, or a free one if it is taken."),
    click.option("--rpc-port", type=_PORT, help="Port for JSON-RPC; default: 26657, or a free one if it is taken."),
)


def founder_options(function: Function) -> Function:
    """The options of `found` that describe the first member."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def found_as_first_member(given: Mapping[str, Any], as_json: bool) -> None:
    """Found the network unless the home already has, and start the node if asked."""
    from bflnode.node.config.home import Home, expanded
    from bflnode.node.queries.reader import find_running

    request = JoinRequest.from_options("", given)
    if request.name is None:
        raise click.UsageError("give --name with your organisation's name, such as --name north.")
    if as_json and given["start"]:
        raise click.UsageError("--start prints no JSON: leave it out, and run `bflnode start --background` next.")
    home = Home(release_link(expanded(given["home"] or DEFAULT_HOME)))
    if not home.genesis_file.exists():
        emit(_found(home, request), as_json, lambda answer: _show(home, answer))
    elif given["start"] and _was_founded_by(home, request.name):
        note_existing_home(home, request)
    else:
        raise CommandError(f"{home.root} already belongs to a network: add --home NEW-FOLDER to found another")
    if given["start"] and find_running(home, to_ask=False) is None:
        ports = {"port": request.port, "rpc_port": request.rpc_port}
        click.get_current_context().invoke(start, home=home, background=True, **ports)
    if not as_json:
        _show_next_steps(home, given)


def _was_founded_by(home: "Home", name: str) -> bool:
    from bflnode.consensus.codec.keys import account_text
    from bflnode.node.membership.founding.founding_file import read_founding_file

    founding = read_founding_file(home.genesis_file)
    return founding is not None and founding.names == {name: account_text(home.load_account())}


def _found(home: "Home", request: JoinRequest) -> dict[str, Any]:
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.config.home import require_private_disk
    from bflnode.node.membership.founding.first_member import check_founder, found_alone
    from bflnode.node.support.clock import now_ms

    check_founder(request.name or "", request.address, request.port)
    require_private_disk(home.root)  # before the owner reviews a dictionary
    try:
        wanted = _with_dictionary(home, request)
    except DatasetError as error:
        raise CommandError(str(error)) from error
    with reading_bar() as progress:
        done = found_alone(wanted, now_ms(), progress)
    print_warnings(list(done.warnings))
    return home_json(done) | {"address": wanted.address or "127.0.0.1", "port": wanted.port}


def _with_dictionary(home: "Home", request: JoinRequest) -> "NewHome":
    """The home, with the given or drafted data dictionary. A founder without data can give one too."""
    from bflnode.fl.tables.schemas.schema_text import read_schema
    from bflnode.node.ingest.datasets import TABLE

    from .trial_home import trial_home

    if (of_trial := trial_home(home, request)) is not None:
        return of_trial
    reading = dict(request.reading)
    file = reading.pop("schema", None) if request.data is None else reading.get("schema")
    wanted = describe_home(home, replace(request, reading=reading), home.genesis_file)
    kind, path = wanted.data or ("", None)
    if kind == TABLE and (wanted.table.target or wanted.text):
        raise click.UsageError("the network has no first task: leave out --outcome and --text, which each task names.")
    if file is not None:
        dictionary = read_schema(file)
        if not dictionary.is_dictionary:
            raise CommandError(f"{file} is one task's schema: draft it with `bflnode data schema`, without --outcome")
    elif kind == TABLE and path is not None:
        dictionary, file = _draft_dictionary(path, wanted, request.yes), None
        wanted = replace(wanted, columns=(), exclude=())
    else:
        return wanted
    return replace(wanted, table=replace(wanted.table, schema=dictionary, schema_file=file))


def _draft_dictionary(path: Path, wanted: "NewHome", yes: bool) -> "Schema":
    """Draft the dictionary from the offered columns only, since all members will see it, and show it for review."""
    from bflnode.fl.tables.draft.draft_options import DraftOptions
    from bflnode.fl.tables.loading import draft_site

    from .trial_home import review_dictionary

    options = replace(wanted.table, schema=None, draft=DraftOptions(columns=wanted.columns, exclude=wanted.exclude))
    with reading_bar() as progress:
        _, draft = draft_site(path, options, progress=progress)
    review_dictionary(draft.schema, "drafted from your table", draft.decisions(), str(path), yes=yes)
    return draft.schema


def _show(home: "Home", answer: dict[str, Any]) -> None:
    from bflnode.node.p2p.transport.hosts import is_loopback

    reach = "this machine only" if is_loopback(answer["address"]) else "members must be able to reach it"
    show_terms(home.genesis_file, extra=[("address", f"{answer['address']}, TCP port {answer['port']} ({reach})")])
    facts(home_facts(answer))


def _show_next_steps(home: "Home", given: Mapping[str, Any]) -> None:
    option = f" --home {shlex.quote(str(home.root))}" if given["home"] else ""
    invite = f"`bflnode invite NAME{option}`, or a validator with `bflnode invite NAME --validator{option}`"
    is_trial = given["schema"] is not None and given["schema"].is_dir()
    publish = f"{shlex.quote(str(given['schema']))} --approve{option}" if is_trial else "--help"
    click.echo("later:")
    facts(
        [
            *([] if given["start"] else [("  invite a member", f"with {invite}")]),
            ("  publish a task", f"bflnode task publish {publish}"),
            ("  approve tasks", f"bflnode task pending{option}"),
            ("  stop the node", f"bflnode stop{option}"),
        ]
    )
    start_node = f"start the node with `bflnode start --background{option}`"
    paragraph(f"next: invite a member with {invite}" if given["start"] else f"next: {start_node}")
