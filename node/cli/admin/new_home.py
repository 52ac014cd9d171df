"""The options, terms screen and summary that `init`, `found --name` and `start --join` share."""

import shlex
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, require_terminal
from bflnode.node.cli.console.output import facts, notify, reading_bar, table
from bflnode.node.cli.datasets.approval import approval_facts, approval_json
from bflnode.node.cli.datasets.data_policy import print_warnings, recipe_hint, unprotected_hint
from bflnode.node.cli.datasets.data_source import SOURCE_OPTIONS, class_list, parse_source, split_facts
from bflnode.node.cli.datasets.data_tables import pop_offer, table_json
from bflnode.node.support.formatting import listed, short

if TYPE_CHECKING:
    from bflnode.consensus.chain.genesis import Genesis
    from bflnode.consensus.codec.types import AccountId
    from bflnode.node.config.home import Home
    from bflnode.node.membership.founding.home_setup import HomeSetup
    from bflnode.node.membership.founding.initialisation import Initialised, NewHome
    from bflnode.node.privacy.context import GateContext

DATA_OPTIONS = (*SOURCE_OPTIONS, "classes", "columns", "exclude")
"""The options that say how to read `--data`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRequest:
    """The command line's description of a new member.

    Attributes:
        target: the value of `--join`; empty for a founder.
        reading: the given `DATA_OPTIONS`. Every other field is the option of its name.
    """

    target: str = ""
    name: str | None = None
    data: str | None = None
    reading: Mapping[str, Any] = field(default_factory=dict)
    address: str | None = None
    host: str | None = None
    port: int | None = None
    rpc_port: int | None = None
    yes: bool = False

    @classmethod
    def from_options(cls, target: str, given: Mapping[str, Any]) -> Self:
        """Collect a command's options, and the ports that the environment sets."""
        reading = {name: given[name] for name in DATA_OPTIONS if given.get(name)}
        own = {name: given[name] for name in ("name", "data", "address", "host", "port", "rpc_port", "yes")}
        return cls(target=target, reading=reading, **with_environment_ports(own))


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A member on the terms screen; amounts are micro-tokens."""

    name: str
    account: "AccountId"
    has_vote: bool
    stake: int
    balance: int


def with_environment_ports(options: Mapping[str, Any]) -> dict[str, Any]:
    """The options, with the fixed ports of `BFLNODE_*` variables where no flag gives one: the node listens on them."""
    from bflnode.node.config.settings import environment_settings

    found, settings = dict(options), dict[str, Any]()
    with suppress(ValueError):
        settings = environment_settings()
    for option, section in (("port", settings.get("p2p")), ("rpc_port", settings.get("rpc"))):
        text = str(section.get("port", "")).strip() if isinstance(section, dict) else ""
        # 0 picks another port at each start, and reading the configuration reports an invalid value.
        if found[option] is None and text.isdecimal() and 0 < int(text) <= 65535:
            found[option] = int(text)
    return found


def flag(parameter: str) -> str:
    """The spelling of an option on the command line."""
    return f"--{parameter.replace('_', '-')}"


def host_only(_context: click.Context, _option: click.Parameter, host: str | None) -> str | None:
    """Refuse an address with a port."""
    if host and (host.count(":") == 1 or "/" in host or "[" in host):  # an IPv6 address has at least two colons
        raise click.BadParameter("give only the IP address or host name, and the port with --port.")
    return host


def dataset_fields(data: str | None, reading: Mapping[str, Any], near: Path) -> dict[str, Any]:
    """The fields of `NewHome` for `--data` and `DATA_OPTIONS`. A schema is looked for beside the file `near`."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.ingest.datasets import kind_and_place

    try:
        kind_and_path = None if data is None else kind_and_place(data)
    except DatasetError as error:
        raise CommandError(f"--data: {error}") from error
    about = {"schema": None, "target": "", "answers": None, **reading}
    columns, exclude = pop_offer(about)
    classes = about.pop("classes", None)
    source = parse_source(kind_and_path, classes, near, **about)
    fields = {name: getattr(source, name) for name in ("data", "class_names", "table", "text", "labels")}
    return {**fields, "columns": columns, "exclude": exclude}


def describe_home(home: "Home", request: JoinRequest, genesis_file: Path) -> "NewHome":
    """The home that a request asks for. Free ports replace default ports that another node on this machine uses."""
    from bflnode.node.config.settings import PeerToPeer, RemoteProcedureCalls
    from bflnode.node.membership.founding.initialisation import NewHome

    if request.reading and request.data is None:
        raise click.UsageError(f"{flag(next(iter(request.reading)))} says how to read a dataset: give --data too.")
    return NewHome(
        root=home.root,
        genesis=genesis_file,
        name=request.name or "",
        address=request.address,
        host=request.host,
        port=_usable_port(PeerToPeer().port) if request.port is None else request.port,
        rpc_port=_usable_port(RemoteProcedureCalls().port) if request.rpc_port is None else request.rpc_port,
        **dataset_fields(request.data, request.reading, genesis_file),
    )


def _usable_port(default: int) -> int:
    from bflnode.node.testnets.folder import free_ports

    try:
        socket.create_server(("127.0.0.1", default)).close()
    except OSError:
        return free_ports(0, 1)[0]
    return default


def make_joined_home(
    home: "Home", request: JoinRequest, genesis_file: Path, setup: "HomeSetup", *, name: str, **fields: Any
) -> "Initialised":
    """Make a new member's home, and print its summary. Nothing is written if the data does not fit.

    `fields` are further fields of `NewHome`.
    """
    from bflnode.node.membership.founding.initialisation import initialise

    wanted = replace(describe_home(home, request, genesis_file), name=name, setup=setup, **fields)
    with reading_bar() as progress:
        done = initialise(wanted, progress)
    show_home(done)
    return done


def note_existing_home(home: "Home", request: JoinRequest) -> None:
    """Say which options have no effect when a command is repeated on the home that it made."""
    notify(f"{home.root} already belongs to this network.")
    if request.data is not None or request.reading:
        command = f"bflnode data add shard PATH --force --home {shlex.quote(str(home.root))}"
        notify(f"--data is not read again: to replace the dataset, run `{command}`.")
    if kept := [flag(name) for name in ("name", "address", "host") if getattr(request, name)]:
        notify(f"For {listed(kept)}, the node keeps its settings in {home.configuration_file}.")
    if request.address:
        notify(with_home("`bflnode start --address ADDRESS`, without --join, changes the address."))


def warn_of_hold(home: "Home") -> None:
    """Say so if a rebuilt home waits for its owner."""
    from bflnode.node.config.home import HomeError
    from bflnode.node.privacy.datasets.rebuilt_home import ON_HOLD, is_on_hold

    with suppress(HomeError):  # the node reports a damaged file
        print_warnings([ON_HOLD] if is_on_hold(home) else [])


def genesis_members(genesis: "Genesis", names: Mapping[str, str]) -> list[MemberRow]:
    """The accounts of a genesis, sorted by name."""
    from bflnode.consensus.codec.keys import account_text

    name_of = {account: name for name, account in names.items()}
    balances = {entry.account: entry.balance for entry in genesis.accounts}
    stakes = {entry.account: entry.stake for entry in genesis.validators}
    voters = genesis.members or stakes
    rows = (
        MemberRow(name_of.get(account_text(one), "-"), one, one in voters, stakes.get(one, 0), balances.get(one, 0))
        for one in balances | stakes
    )
    return sorted(rows, key=lambda row: row.name)


def show_terms(
    genesis_file: Path, members: Sequence[MemberRow] | None = None, extra: Sequence[tuple[str, str]] = ()
) -> None:
    """Print a network's members, by default its founders, and its terms. `extra` adds or replaces terms."""
    from bflnode.node.config.home import read_genesis
    from bflnode.node.membership.founding.founding_file import read_founding_file
    from bflnode.node.support.formatting import plain_tokens

    genesis, founding = read_genesis(genesis_file), read_founding_file(genesis_file)
    if members is None:
        members = genesis_members(genesis, {} if founding is None else founding.names)
    table(
        ("member", "account", "vote", "stake", "balance"),
        (
            (one.name, short(one.account.hex()), one.has_vote, plain_tokens(one.stake), plain_tokens(one.balance))
            for one in members
        ),
    )
    rows = [("network", genesis.name), ("chain", genesis.chain_id.hex()), *_task_facts(genesis)]
    if founding is not None and founding.dictionary is not None:
        rows.append(("dictionary", class_list([column.name for column in founding.dictionary.columns])))
    votes = "members" if genesis.members else "stake"
    rows.append(("decisions", f"need more than two thirds of the {votes}"))
    rows.append(("admission", "by the admission key's holder" if genesis.has_admission_key else "only by a decision"))
    facts([*(row for row in rows if row[0] not in dict(extra)), *extra])


def _task_facts(genesis: "Genesis") -> list[tuple[str, str]]:
    from bflnode.node.privacy.disclosure.on_chain import kept_by_founding_task
    from bflnode.node.privacy.guarantee import founding_privacy_text
    from bflnode.node.reports.record_text import chain_facts
    from bflnode.node.support.formatting import plain_tokens
    from bflnode.node.tasks.notes import visibility_text

    rows = []
    for index, entry in enumerate(genesis.tasks):
        task = entry.specification
        rows.append(("task", f"{task.name}: {task.rounds} rounds, {plain_tokens(task.reward)} tokens per round"))
        if entry.repeats:
            rows.append(("repeats", "a new task with the same settings follows each that ends"))
        rows.append(("visibility", visibility_text(entry.terms)))
        rows += chain_facts(kept_by_founding_task(genesis, index))
    if privacy := founding_privacy_text(genesis):
        rows.append(("privacy", privacy))
    return rows or [("tasks", "any member can publish them")]


def show_home_terms(home: "Home") -> None:
    """Print the terms at the genesis, with the names that a home knows."""
    from bflnode.node.config.account_names import known_names

    click.echo("The network at its genesis:")
    show_terms(home.genesis_file, genesis_members(home.load_genesis(), known_names(home)))


def confirm_terms(request: JoinRequest) -> None:
    """Ask whether to join, unless `--yes` was given."""
    if not request.yes:
        require_terminal("review the network's terms, then run this again with --yes")
        click.confirm("Join this network?", abort=True)


def show_home(done: "Initialised") -> None:
    """Print a new home's warnings and summary."""
    print_warnings(list(done.warnings))
    facts(home_facts(home_json(done)))


def home_json(done: "Initialised") -> dict[str, Any]:
    """A new home, as `init --json` prints it."""
    from bflnode.node.owner.setup import genesis_context
    from bflnode.node.privacy.disclosure.on_chain import kept_by_founding_task
    from bflnode.node.privacy.guarantee import founding_privacy_text

    return {
        "home": str(done.home.root),
        "account": done.account,
        "chain_id": done.chain_id,
        "is_member": done.is_member,
        "samples": None if done.samples is None else {"train": done.samples[0], "test": done.samples[1]},
        "task": done.task,
        "class_names": list(done.class_names),
        "own_names": list(done.own_names),
        "admits": done.admits,
        "privacy": founding_privacy_text(done.home.load_genesis()),
        "on_chain": kept_by_founding_task(done.home.load_genesis()),
        **approval_json(done.home),
        **dataset_json(done.home, genesis_context(done.home, done.home.load_genesis())),
    }


def home_facts(answer: dict[str, Any]) -> list[tuple[str, str]]:
    """The result of `home_json` as lines."""
    samples = answer["samples"]
    data = "none yet: the node follows the chain, and trains once it has a dataset (`bflnode data add`)"
    if samples is not None:
        data = f"{samples['train']} samples for training, {samples['test']} for testing"
        data += f", for task {answer['task']}" if answer["task"] else ""
    rows = [("home", answer["home"]), ("account", answer["account"]), *dataset_facts(answer, data)]
    if answer["class_names"]:
        rows.append(("classes", classes_text(answer)))
    return [*rows, *approval_facts(answer)]


def dataset_json(home: "Home", context: "GateContext") -> dict[str, Any]:
    """The encoder, folder, offered columns and policy of the new home's dataset."""
    from bflnode.fl.data.text_flags import stored_text_warnings
    from bflnode.node.config.dataset_names import FIRST
    from bflnode.node.ingest.datasets import summary
    from bflnode.node.owner.audit_report import policy_json
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.gate import Gate

    if not home.shard.is_file():
        return {**dict.fromkeys(("encoder", "folder", "table", "policy", "has_random_split")), "text_warnings": []}
    found = summary(home.shard)
    encoder = found.preprocessing.encoder
    return {
        "encoder": encoder and {"name": encoder.name, "digest": encoder.digest},
        "folder": found.folder and str(found.folder),
        "table": table_json(found, home.shard),
        "policy": policy_json(Gate(DatasetStore(home)), context, FIRST),
        "has_random_split": found.has_random_split,
        "text_warnings": stored_text_warnings(home.shard),
    }


def dataset_facts(answer: dict[str, Any], data: str) -> list[tuple[str, str]]:
    """The result of `dataset_json` as lines, after the text `data`."""
    policy = answer["policy"]
    if answer["folder"]:
        return [("data", f"folder {answer['folder']}, read only by recipes"), ("recipe", recipe_hint(policy))]
    if answer["encoder"]:
        rule = "differential privacy is required" if policy["requires_privacy"] else "tasks may train without noise"
        encoding = [("encoder", answer["encoder"]["name"]), ("policy", unprotected_hint(policy) or rule)]
        return [("data", data), *split_facts(answer), *encoding]
    if answer["table"]:
        return [("data", data), ("offers", class_list(answer["table"]["columns"]))]
    return [("data", data), *split_facts(answer)]


def classes_text(answer: dict[str, Any]) -> str:
    """The network's classes, and what the person calls them where that is something else."""
    texts = []
    for label, (name, own) in enumerate(zip(answer["class_names"], answer["own_names"], strict=True)):
        remark = "" if own == name else f" (your {own})" if own else " (you have none)"
        texts.append((name if name == str(label) else f"{label} {name}") + remark)
    return class_list(texts)
