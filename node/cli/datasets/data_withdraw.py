"""The command `data withdraw`: removes people from all datasets, and keeps them out of later imports."""

import re
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import TESTNET, CommandError, examples, local_options, require_terminal
from bflnode.node.cli.console.output import emit, printable
from bflnode.node.owner.descriptions import people_text, withdrawal_consequences
from bflnode.node.support.formatting import moment

from .data import open_store
from .data_source import confirm_option, confirmation_advice

if TYPE_CHECKING:
    from bflnode.node.config.home import Home
    from bflnode.node.privacy.context import GateContext
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.datasets.withdrawal_plan import WithdrawalPlan
    from bflnode.node.testnets.folder import Testnet

MAX_FILE_BYTES = 16 * 1024 * 1024
"""Enough for the identifiers of several hundred thousand people."""

MAX_SHOWN = 5
"""Unknown identifiers that a message repeats."""


@click.command(
    "withdraw",
    epilog=examples(
        "bflnode data withdraw",
        "bflnode data withdraw P1001 P1002 --dry-run",
        "bflnode data withdraw --file withdrawn.txt --yes --json",
        "bflnode data withdraw --confirm-list",
    ),
)
@click.argument("identifiers", metavar="[IDENTIFIER]...", nargs=-1)
@click.option(
    "--file",
    "sources",
    multiple=True,
    metavar="FILE",
    help="A text file with one identifier per line; - reads standard input. Repeatable.",
)
@click.option(
    "--unit",
    default="",
    metavar="COLUMN",
    help="Match the identifiers only in this column, if your datasets number their people differently.",
)
@click.option(
    "--allow-unknown", is_flag=True, help="Also list identifiers that no dataset has, to keep them out of imports."
)
@click.option("--undo", is_flag=True, help="Take the identifiers off the list. Their rows return with the next import.")
@click.option("--resume", is_flag=True, help="Apply the existing list to all datasets; needs no identifier.")
@click.option(
    "--confirm-list",
    is_flag=True,
    help="In a restored or rebuilt home: apply the list, and confirm it, the approval mode, sandbox and policies.",
)
@confirm_option
@click.option("--dry-run", is_flag=True, help="Show the consequences, and change nothing.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@local_options
def data_withdraw(
    identifiers: tuple[str, ...], sources: tuple[str, ...], unit: str, home: "Home", as_json: bool, **flags: Any
) -> None:
    """Remove people from all datasets, and keep them out of later imports.

    An identifier is a value of the column that was given as --unit. Without arguments the command asks for the
    identifiers, which keeps them out of your shell history. It first shows the rows to be deleted, the consequences
    for tasks, and the data that it cannot reach. The node may be running. With a testnet's or trial's folder as
    --home, it reaches all nodes in that folder.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.owner.import_changes import WITHDRAWALS

    confirmed = set(flags.pop("confirmed"))
    if confirmed and (confirmed != {WITHDRAWALS} or not flags["confirm_list"]):
        raise click.UsageError(f"this command takes only --confirm {WITHDRAWALS}, and only with --confirm-list.")
    flags["accepts_loss"] = bool(confirmed)
    is_about_list = flags["resume"] or flags["confirm_list"]
    if flags["undo"] and (is_about_list or flags["allow_unknown"]):
        raise click.UsageError("--undo cannot be combined with --resume, --confirm-list or --allow-unknown.")
    home.require()
    given = [*identifiers, *(one for source in dict.fromkeys(sources) for one in _read_identifiers(source))]
    if not given and not is_about_list:
        given = _ask_identifiers()
    testnet = _named_testnet()
    try:
        if flags["undo"]:
            _undo(home, given, unit, as_json, flags)
        elif testnet:
            _withdraw_from_testnet(testnet, given, unit, as_json, flags)
        else:
            _withdraw(home, given, unit, as_json, flags)
    except DatasetError as error:
        raise CommandError(str(error)) from error


def _open(home: "Home", flags: dict[str, bool]) -> "tuple[DatasetStore, GateContext]":
    from bflnode.node.privacy.datasets.withdrawal_checks import finish_withdrawal

    store, context = open_store(home.require(), is_writing=not flags["dry_run"])
    if not flags["dry_run"]:
        with store.ledger.locked():
            finish_withdrawal(store)
    return store, context


def _withdraw(home: "Home", given: Sequence[str], unit: str, as_json: bool, flags: dict[str, bool]) -> None:
    from bflnode.node.owner.confirmation import safeguard_lines
    from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
    from bflnode.node.privacy.datasets.withdrawing import plan_json

    store, context = _open(home, flags)
    plan = plan_withdrawal(store, context, given, unit)
    answer, others = {**plan_json(plan), "dry_run": flags["dry_run"]}, list[str]()
    if given and home.is_in_testnet():
        folder = shlex.quote(str(home.root.resolve().parent))
        others = [f"this is one node of a testnet, and --home {folder} reaches all of them"]
    if plan.unknown and not flags["allow_unknown"]:
        notes = [*others, *["this home has no dataset yet"] * (not store.names())]
        raise CommandError(". Note: ".join([_unknown_text(answer, [given[at] for at in plan.unknown], unit), *notes]))
    answer["out_of_reach"] += [f"other homes: {text}" for text in others]
    lines = withdrawal_consequences(answer)
    if flags["confirm_list"]:
        lines += [*safeguard_lines(store, context), _list_text(store, plan)]
    for line in lines:
        click.echo(with_home(printable(line)), err=as_json)
    has_work = _carry_out([(store, plan)], flags)
    answer["is_confirmed"] = home.has_confirmed_withdrawals()
    emit(answer, as_json, lambda _: click.echo(with_home(_outcome(home, answer, has_work))))


def _withdraw_from_testnet(
    testnet: "Testnet", given: Sequence[str], unit: str, as_json: bool, flags: dict[str, bool]
) -> None:
    from bflnode.node.owner.confirmation import safeguard_lines
    from bflnode.node.privacy.datasets.testnet_withdrawal import combined_json, plan_for_homes, sampled_identifiers

    homes = {name: _open(testnet.home(name), flags) for name in testnet.nodes}
    is_one_dataset = testnet.samples is not None
    plans, unknown = plan_for_homes(homes, given, unit, is_one_dataset=is_one_dataset)
    answer = {
        **combined_json(plans, len({given[at] for at in unknown}), is_one_dataset=is_one_dataset),
        "dry_run": flags["dry_run"],
    }
    sampled = sampled_identifiers([store for store, _ in homes.values()], given, unit)
    unknown = [at for at in unknown if given[at] not in sampled]
    answer["unknown"] = len({given[at] for at in unknown})
    for key, field in (("tasks", "text"), ("unreached", "reason")):
        for one in answer[key]:
            one[field] = _for_home(one[field], testnet.home(one["home"]))
    guests = [
        f"the guest {name} was not searched: repeat the command with --home {shlex.quote(str(home.root))}"
        for name, home in testnet.guests.items()
    ]
    if unknown and not flags["allow_unknown"]:
        text = _unknown_text(answer, [given[at] for at in unknown], unit)
        raise CommandError(". Note: ".join([f"in {', '.join(homes)}, {text}", *guests]))
    answer["warnings"] += guests
    lines = [f"Homes: {', '.join(homes)}.", *withdrawal_consequences(answer)]
    for name, (store, context) in homes.items() if flags["confirm_list"] else ():
        own = [*safeguard_lines(store, context), _list_text(store, plans[name])]
        lines += [f"{name}: {_for_home(line, store.home)}" for line in own]
    for line in lines:
        click.echo(printable(line), err=as_json)
    has_work = _carry_out([(homes[name][0], plan) for name, plan in plans.items()], flags)
    answer["is_confirmed"] = all(home.has_confirmed_withdrawals() for home in testnet.homes)
    text = "Dry run: nothing was changed." if flags["dry_run"] else "Done." if has_work else "Nothing to delete."
    if not answer["is_confirmed"]:
        text += " A home was restored or copied: once its list is complete, run `bflnode data withdraw --confirm-list`."
    emit(answer, as_json, lambda _: click.echo(with_home(text)))


def _for_home(text: str, home: "Home") -> str:
    """Advised commands must name the node, because the testnet's folder would mean its first one."""
    option = f"--home {shlex.quote(str(home.root))}"
    return re.sub(r"`(bflnode (?:data|task) [^`]+)`", lambda advised: f"`{advised[1]} {option}`", text)


def _carry_out(plans: "Sequence[tuple[DatasetStore, WithdrawalPlan]]", flags: dict[str, bool]) -> bool:
    """Ask once, and apply the plans unless this is a dry run. Returns whether any of them has an effect."""
    from bflnode.node.privacy.datasets.withdrawing import withdraw

    confirms = flags["confirm_list"]
    work = [
        (store, one) for store, one in plans if one.after != one.before or one.removals or one.cleared_files or confirms
    ]
    if work and not flags["dry_run"]:
        if confirms and not flags["accepts_loss"]:
            _refuse_lost_withdrawals([store for store, _ in work])
        _confirm("Are these settings right? Is the list complete?" if confirms else "Delete these rows?", flags)
        for done, (store, plan) in enumerate(work):
            try:
                withdraw(store, plan, is_node_running=_is_running(store.home), confirms=confirms)
            except BaseException:
                if done:
                    left = ", ".join(one.home.root.name for one, _ in work[done:])
                    click.echo(f"The withdrawal is unfinished at {left}: repeat the command.", err=True)
                raise
    return bool(work)


def _refuse_lost_withdrawals(stores: "Sequence[DatasetStore]") -> None:
    """The ledger has no identifiers, so only the owner knows whether those people are on the list again."""
    from bflnode.node.owner.import_changes import WITHDRAWALS, UnconfirmedChangesError
    from bflnode.node.privacy.datasets.withdrawal_checks import list_loss, unlisted_withdrawals

    if any(list_loss(store) and unlisted_withdrawals(store) for store in stores):
        text = (
            "it lacks withdrawals that the privacy ledger records, so the next import brings those people back (first "
            "restore the list from a backup, or give them all to `data withdraw --allow-unknown` again)"
        )
        with confirmation_advice():
            raise UnconfirmedChangesError({WITHDRAWALS: text}, "the withdrawal list is not confirmed")


def _undo(home: "Home", given: Sequence[str], unit: str, as_json: bool, flags: dict[str, bool]) -> None:
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.datasets.testnet_withdrawal import reinstate_in_homes

    testnet = _named_testnet()
    homes, is_one_dataset = (testnet.homes, testnet.samples is not None) if testnet else ([home], True)
    stores = [DatasetStore.of(one) for one in homes]
    count = reinstate_in_homes(stores, given, unit, is_one_dataset=is_one_dataset, is_dry_run=True)
    lists = "the withdrawal list" + f"s of {', '.join(one.root.name for one in homes)}" * (len(homes) > 1)
    text = f"Dry run: {people_text(count)} would be taken off {lists}."
    if not flags["dry_run"]:
        _confirm(f"Take {people_text(count)} off {lists}, so that later imports include them?", flags)
        reinstate_in_homes(stores, given, unit, is_one_dataset=is_one_dataset)
        text = f"Took {people_text(count)} off {lists}. For their rows, repeat `data add` with `--force`."
    emit({"reinstated": count, "dry_run": flags["dry_run"]}, as_json, lambda _: click.echo(text))


def _read_identifiers(source: str) -> list[str]:
    from bflnode.fl.support.text_file import TextFileError, read_stream, read_text

    name = "standard input" if source == "-" else source
    try:
        if source == "-":
            text = read_stream(sys.stdin.buffer, MAX_FILE_BYTES)
        else:
            text = read_text(Path(source), MAX_FILE_BYTES)
    except OSError as error:
        raise CommandError(f"cannot read {name}: {error.strerror}") from error
    except TextFileError as error:
        raise CommandError(f"{name} {error}") from error
    lines = [line.strip() for line in text.splitlines()]
    if not any(lines):
        raise CommandError(f"{name} is empty: give one identifier per line")
    # A spreadsheet or R quotes the cells of a single column too.
    return [line[1:-1] if line[1:] and line[0] == line[-1] == '"' else line for line in lines if line]


def _ask_identifiers() -> list[str]:
    require_terminal("give the identifiers as arguments, or with --file")
    given = [click.prompt("Identifier", err=True)]
    while further := click.prompt("Another (Enter to go on)", default="", show_default=False, err=True).strip():
        given.append(further)
    return given


def _confirm(question: str, flags: dict[str, bool]) -> None:
    if not flags["yes"]:
        require_terminal("nothing was changed; give --yes")
        click.confirm(question, abort=True, err=True)


def _is_running(home: "Home") -> bool:
    from bflnode.node.api.errors import UnreachableError
    from bflnode.node.queries.reader import find_running

    try:
        return find_running(home, patience_s=1.0, to_ask=False) is not None
    except UnreachableError:
        return True


def _unknown_text(answer: dict[str, Any], unknown: Sequence[str], unit: str) -> str:
    shown = ", ".join(map(repr, unknown[:MAX_SHOWN]))
    more = f" and {len(unknown) - MAX_SHOWN} more" if unknown[MAX_SHOWN:] else ""
    text = f"no dataset has the identifier {shown}{more}{f' in the column {unit}' if unit else ''}"
    text += ", so nobody was withdrawn: check the spelling and whether your export has new identifiers, "
    text += "or give --allow-unknown to keep it out of later imports"
    skipped = (f"Dataset {one['dataset']} was not searched: {one['reason']}" for one in answer["unreached"])
    samples = (f"However, {one['text']}" for one in answer["samples"] if one["is_certain"])
    return ". ".join(dict.fromkeys([text, *skipped, *samples]))


def _list_text(store: "DatasetStore", plan: "WithdrawalPlan") -> str:
    from bflnode.node.privacy.datasets.withdrawal_checks import unlisted_withdrawals

    times = [change.time_ms for change in plan.before.history if change.action == "withdrawn"]
    last = f"; its last withdrawal was on {moment(times[-1])}" if times else ""
    if count := unlisted_withdrawals(store):
        last += f". It lacks {count} withdrawal{'s' * (count > 1)} that the privacy ledger records"
        last += ", unless you have listed those people again" if plan.after.people else ""
    return (
        f"The withdrawal list has {people_text(len(plan.after.people))}{last}. {_cause_of_hold(store.home)}: "
        "compare the list with your own records, and withdraw any missing people first."
    )


def _outcome(home: "Home", answer: dict[str, Any], has_work: bool) -> str:
    if answer["dry_run"]:
        return "Dry run: nothing was changed."
    text = f"The withdrawal list has {people_text(answer['listed'])}."
    text = f"Done. {text} Back up {home.withdrawal_file}." if has_work else f"Nothing to delete. {text}"
    if not answer["is_confirmed"]:
        text += f" {_cause_of_hold(home)}: once the list is complete, run `bflnode data withdraw --confirm-list`."
    return text


def _cause_of_hold(home: "Home") -> str:
    from bflnode.node.privacy.datasets.rebuilt_home import is_on_hold
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.datasets.withdrawal_checks import list_loss

    if loss := list_loss(DatasetStore.of(home)):
        return loss[0].upper() + loss[1:]
    if is_on_hold(home):
        return "This home is new, and lacks the withdrawals of the member's earlier home"
    if home.has_confirmed_withdrawals():
        return "The list is already confirmed"
    return "This home was restored or copied, and lacks any later withdrawals"


def _named_testnet() -> "Testnet | None":
    """The testnet whose folder was given as `--home`."""
    from bflnode.node.testnets.folder import load_testnet

    folder = click.get_current_context().meta.get(TESTNET)
    return None if folder is None else load_testnet(folder)
