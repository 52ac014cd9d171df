"""The command `data report`: prints, writes and verifies the signed audit report."""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.api.dataset_choice import choice_text
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import (
    VERIFICATION_FAILED,
    CommandError,
    OwnPath,
    examples,
    local_options,
    reading,
    require_free,
)
from bflnode.node.cli.console.output import emit, facts, table
from bflnode.node.owner.descriptions import action_text, loss_text, policy_facts
from bflnode.node.support.formatting import moment, short

from .approval import open_gate

if TYPE_CHECKING:
    from bflnode.node.config.home import Home

MAX_REPORT_BYTES = 512 * 1024 * 1024
"""Enough for half a million rounds."""


@click.command(
    "report",
    epilog=examples(
        "bflnode data report", "bflnode data report -o report.json", "bflnode data report --verify report.json"
    ),
)
@click.option("-o", "--output", type=OwnPath(), help="Also write the signed report to this JSON file.")
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--verify",
    "given",
    type=OwnPath(),
    help="Verify and show this report file instead of creating a report; needs no node.",
)
@local_options
def data_report(output: Path | None, force: bool, given: Path | None, home: "Home", as_json: bool) -> None:
    """Create a signed audit report of every use of each dataset.

    The report has exact row counts and dataset hashes, which differential privacy does not cover: do not send it to
    other members.
    """
    from bflnode.node.owner.audit_report import signed_report
    from bflnode.storage.durable import atomic_file

    if given is not None:
        if output is not None:
            raise click.UsageError("give --verify or --output, not both.")
        emit(
            _verified(given),
            as_json,
            partial(_render, home, "valid: compare the account with the site's own", is_own=False),
        )
        return
    if output is not None:
        require_free(output, force)
    with reading(home) as reader:
        gate, context = open_gate(home, reader, is_writing=False)
    document = signed_report(gate, context, home.load_account_key(), home.load_genesis().chain_id)
    remark = "-o FILE writes the signed report, with every single release"
    if output is not None:
        try:
            with atomic_file(output, mode=0o600) as file:
                file.write(json.dumps(document, indent=2).encode())
        except OSError as error:
            raise CommandError(f"cannot write {output}: {error.strerror}") from error
        remark = f"an auditor checks it with `bflnode data report --verify {output}`"
    emit(document, as_json, partial(_render, home, remark))


def _verified(path: Path) -> dict[str, Any]:
    from bflnode.fl.support.text_file import TextFileError, read_text
    from bflnode.node.owner.audit_report import is_genuine

    try:
        document: dict[str, Any] = json.loads(read_text(path, MAX_REPORT_BYTES))
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from error
    except TextFileError as error:
        raise CommandError(f"{path} {error}") from error
    except (ValueError, RecursionError) as error:
        raise CommandError(f"{path} is not JSON: give a file written by `bflnode data report -o`") from error
    if not is_genuine(document):
        raise CommandError(f"{path} is not a signed report, or was changed: ask for it again", VERIFICATION_FAILED)
    return document


def _render(home: "Home", remark: str, document: dict[str, Any], *, is_own: bool = True) -> None:
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.config.account_names import known_names

    report, names = document["report"], known_names(home)
    advised: Callable[[str], str] = with_home if is_own else str  # a verified report is about another node
    facts([("account", report["account"]), ("chain", report["chain_id"]), ("issued", moment(report["time_ms"]))])
    for dataset in report["datasets"]:
        click.echo()
        lines = ((key, str(text).replace(" (`bflnode data report`)", "")) for key, text in policy_facts(home, dataset))
        facts([("dataset", dataset["name"]), *((key, advised(text)) for key, text in lines)])
    table(
        ["task", "task id", "requester", "dataset", "approval", "rows", "models", "privacy loss", "first", "last"],
        [
            (
                use["name"],
                short(use["task"]) if use["task"].strip("0") else None,
                "founders" if use["is_founding"] else with_names(short(use["requester"] or "-"), names),
                use["dataset"] or (None if use["approval"] == "rejected" else "not recorded"),
                use["approval"],
                use["rows"],
                f"at least {use['models']}" if use.get("recovery_note") else use["models"],
                loss_text(use),
                *(use[name] and moment(use[name]) for name in ("first_ms", "last_ms")),
            )
            for use in report["uses"]
        ],
        empty="no dataset has been used",
    )
    cohorts = [
        ("cohort", f"task {short(use['task'])}: {with_names(', '.join(map(short, use['cohort'])), names)}")
        for use in report["uses"]
        if use.get("cohort")
    ]
    choices = [
        ("dataset choice", f"task {short(use['task'])}: {choice_text(use['dataset_choice'])}")
        for use in report["uses"]
        if "dataset_choice" in use
    ]
    recovered: dict[str, list[str]] = {}
    for use in report["uses"]:
        if note := use.get("recovery_note"):
            recovered.setdefault(note, []).append(f"task {short(use['task'])}")
    notes = [("recovered", f"{', '.join(tasks)}: {note}") for note, tasks in recovered.items()]
    texts = [f"{one['kind']}: {one['text']}. Next step: {one['advice']}" for one in report.get("findings", ())]
    found = [("finding", advised(text)) for text in texts]
    changes = [("withdrawal list", _change_text(change)) for change in report.get("withdrawals", ())]
    changes += [
        ("action", f"{moment(one['time_ms'])}, {one['actor']}: {action_text(one)}")
        for one in report.get("actions", ())
        if one["actor"]
    ]
    facts([*choices, *notes, *cohorts, *changes, *found, ("signature", document["signature"]), ("", remark)])


def _change_text(change: dict[str, Any]) -> str:
    people = "1 person" if change["people"] == 1 else f"{change['people']} people"
    what = f"confirmed with {people}" if change["action"] == "confirmed" else f"{people} {change['action']}"
    parts = [f"{moment(change['time_ms'])}: {what}"]
    if change["rows"]:
        parts.append(f"rows deleted: {', '.join(f'{rows} from {name}' for name, rows in change['rows'].items())}")
    if change["unreached"]:
        parts.append(f"not reached: {', '.join(change['unreached'])}")
    return "; ".join(parts)
