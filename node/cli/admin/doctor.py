"""The verb `doctor`: why two nodes don't see each other or a chain stands still, and what to do about it."""

from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import FAILURE, examples, local_options
from bflnode.node.cli.console.output import emit, printable

if TYPE_CHECKING:
    from bflnode.node.api import chain_types
    from bflnode.node.config.home import Home

MARKS = {"ok": "ok      ", "warning": "WARNING ", "failed": "FAILED  "}


@click.command(
    epilog=examples(
        "bflnode doctor",
        "bflnode doctor /ip4/192.0.2.7/tcp/26656/p2p/12D3KooW…",
        "bflnode doctor --home node0 --json",
    )
)
@click.argument("addresses", nargs=-1, metavar="[MULTIADDR]...")
@local_options
def doctor(addresses: tuple[str, ...], home: "Home", as_json: bool) -> None:
    """Diagnose connection problems and a halted chain.

    Shows the result of each check and how to fix failures. Checks the given peers, or else the configured ones and
    the members. A running node is queried, and dialled from a temporary identity; for a stopped node the command
    connects in its place. Changes nothing. Exit code 1 if a check failed.
    """
    from dataclasses import replace

    import trio

    from bflnode.node.config.settings import accepted_settings
    from bflnode.node.diagnosis.checks import THIS_NODE, CheckResult, failed
    from bflnode.node.diagnosis.doctor import examine, inspect_node, warning_checks

    information, health, trainer = _ask_running(home.require())
    findings, warnings = (None, []) if health is None else (health["findings"], health.get("warnings", []))
    advice = "correct this, and run `bflnode doctor` again for the checks that need the settings"
    checks = [failed("settings", THIS_NODE, fault, advice) for fault in accepted_settings(home)[1]]
    if not checks:
        checks = trio.run(examine, replace(inspect_node(home, information, findings), trainer=trainer), addresses)
    checks += warning_checks(warnings)
    is_well = all(check.verdict is not CheckResult.FAILED for check in checks)
    answer = {
        "ok": is_well,
        "checks": [
            {
                "check": check.name,
                "subject": check.subject,
                "verdict": check.verdict.value,
                "text": check.text,
                "advice": check.advice,
            }
            for check in checks
        ],
    }
    emit(answer, as_json, lambda _: _render(answer, home, information))
    if not is_well:
        click.get_current_context().exit(FAILURE)


def _ask_running(
    home: "Home",
) -> "tuple[chain_types.Network | None, chain_types.Health | None, chain_types.Trainer | None]":
    """What the running node says of its peers, its health and its trainer; None where it is stopped."""
    from bflnode.node.queries.reader import client_for, find_running

    running = find_running(home)
    if running is None:
        return None, None, None
    with client_for(home, running) as client:
        return client.net_info(), client.health(), client.status()["trainer"]


def _render(answer: dict[str, Any], home: "Home", network: "chain_types.Network | None") -> None:
    from bflnode.node.config.account_labels import with_names
    from bflnode.node.config.account_names import known_names
    from bflnode.node.p2p.address_book import read_member_nodes

    names = known_names(home)
    peers = network["peers"] if network else []
    accounts = {str(peer): node.account for peer, node in read_member_nodes(home.address_book_file).items()}
    accounts |= {one["node_id"]: one["account"] for one in peers}
    members = {peer: name for peer, account in accounts.items() if (name := with_names(account, names)) in names}

    def shown(text: str) -> str:
        """Commands in backticks keep their ids, because a name may need quoting."""
        parts = with_home(text).split("`")
        parts[::2] = [with_names(part, names) for part in parts[::2]]
        return printable("`".join(parts))

    subject = None
    for check in answer["checks"]:
        if check["subject"] != subject:
            subject = check["subject"]
            member = members.get(subject.rpartition("/")[2])
            click.echo(printable(f"{member} ({subject})") if member else shown(subject))
        click.echo(f"  {MARKS[check['verdict']]}{check['check']}: {shown(check['text'])}")
        if check["advice"]:
            click.echo(f"            -> {shown(check['advice'])}")
    click.echo("no check failed" if answer["ok"] else "some checks failed: see the lines marked FAILED")
