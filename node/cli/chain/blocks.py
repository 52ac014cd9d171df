"""The commands that inspect and verify the chain: its blocks, transactions, learning rounds and clusters."""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import click

from bflnode.node.api.nonces import pending_reason
from bflnode.node.cli.console.members import Labels, chosen_task, labels_of, task_labels
from bflnode.node.cli.console.options import (
    CommandError,
    examples,
    full_option,
    reading,
    reading_options,
    require_valid,
    task_option,
)
from bflnode.node.cli.console.output import Facts, emit, facts, notify, paragraph, table
from bflnode.node.cli.console.spellings import round_selector
from bflnode.node.cli.console.staleness import warn_if_stale
from bflnode.node.support.formatting import MIN_PREFIX, duration, moment, plain_tokens, short, title_of_task_in
from bflnode.node.support.wait_notices import long_step

from .block_lines import follow_blocks, render_blocks
from .round_text import print_next_steps, render_round, render_view, task_command
from .transaction_list import list_totals, list_transactions

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.api.round_view import BlockRound, RoundView
    from bflnode.node.config.home import Home
    from bflnode.node.queries.reader import Reader

LISTED_ENTRIES = 20
"""The default length of `tx list`."""


@click.group(epilog=examples("bflnode chain head", "bflnode chain --follow", "bflnode chain verify --reexecute"))
def chain() -> None:
    """Inspect, verify, back up and upgrade the chain."""


@chain.command("head", epilog=examples("bflnode chain head", "bflnode chain head --json"))
@reading_options
def chain_head(home: "Home", as_json: bool) -> None:
    """Show a summary of the latest block."""
    with reading(home) as reader:
        answer = reader.head()
    emit(
        answer,
        as_json,
        lambda head: facts(
            [
                ("height", head["height"]),
                ("block", head["id"]),
                ("time", moment(head["time_ms"])),
                ("transactions", head["transactions"]),
                ("state root", head["state_root"]),
            ]
        ),
    )


@chain.command(
    "list",
    epilog=examples("bflnode chain list", "bflnode chain list --count 50 --before 1000", "bflnode chain --follow"),
)
@reading_options
@click.option(
    "-n", "--count", default=20, show_default=True, type=click.IntRange(1, 100), help="Number of blocks to list."
)
@click.option("--before", type=click.IntRange(1), help="List only blocks below this height.")
@click.option("-f", "--follow", is_flag=True, help="Keep printing a line per new block until Ctrl-C.")
def chain_list(home: "Home", as_json: bool, count: int, before: int | None, follow: bool = False) -> None:
    """List the latest blocks, newest first, or follow the chain.

    --follow needs a running node. It prints the latest blocks, oldest first, and then each new one: its height, id,
    time (UTC), proposer and transactions, or with --json one object per line. If the node stops, it waits, and
    continues with the next block.
    """
    if follow:
        if before is not None:
            raise click.UsageError("--follow begins at the latest blocks: leave out --before.")
        follow_blocks(home, count, as_json=as_json)
        return
    with reading(home) as reader:
        answer = reader.blockchain(count=count, before=before)
        label = labels_of(reader)
    emit(answer, as_json, lambda blocks: render_blocks(blocks, before, label))


@chain.command("verify", epilog=examples("bflnode chain verify", "bflnode chain verify --reexecute --json"))
@reading_options
@click.option(
    "--reexecute", is_flag=True, help="Also recompute the aggregation of every learning round from the stored models."
)
def chain_verify(home: "Home", as_json: bool, reexecute: bool) -> None:
    """Verify the whole chain by re-executing every block.

    Checks hashes, signatures, commits, Merkle roots and payouts from the genesis on. With --reexecute every aggregation
    is recomputed too: output models must match bit for bit, and similarities within the task's tolerance. If the node
    is running, it does the verification, and fetches the models that it lacks from its peers. A recipe's prototypes
    and losses are recomputed only if this home has approved it with --validate. Reports the first fault with exit code
    4. The exit code is 1 if --reexecute could not recompute any round.
    """
    step = "verifying the blocks" + ", and recomputing every round's aggregation" * reexecute
    place = ""

    def progress(height: int, tip: int) -> None:
        nonlocal place
        place = f": block {height} of {tip}"

    with reading(home) as reader, long_step(notify, step, lambda: place):
        answer, is_running = reader.verify(reexecute=reexecute, progress=progress), reader.is_running
        tasks = task_labels(reader) if reexecute and answer["is_valid"] else {}
    emit(answer, as_json, partial(_render_verification, tasks=tasks))
    require_valid(answer, home.root)
    found, advice = answer["reexecution"], ""
    if not is_running and any(task["missing"] and not task.get("is_withheld") for task in found):
        advice = "start the node and verify again: a running node fetches missing models from its peers"
    if any(task["settled"] for task in found) and not any(task["reexecuted"] for task in found):
        advice = advice or "verify at a validator that still has the tasks' models, or leave out --reexecute"
        raise CommandError(f"no learning round could be recomputed: {advice}")
    if advice:
        click.echo(advice, err=True)


def _render_verification(answer: "chain_types.Verification", tasks: dict[str, str]) -> None:
    def title(task: str) -> str:
        return tasks.get(task, short(task))

    base = answer["base"]
    facts(
        [
            ("chain", answer["chain_id"]),
            (
                "verified",
                f"{answer['verified'] - base} of {answer['tip'] - base} blocks, {answer['transactions']} transactions",
            ),
        ]
    )
    if base:
        paragraph(f"from block {base + 1} on: this node's chain starts from a snapshot at height {base}")
    if skipped := answer.get("skipped"):
        for one in skipped:
            rounds = "round 1" if one["rounds"] == 1 else f"rounds 1 to {one['rounds']}"
            paragraph(f"task {title(one['task'])}: {rounds} not recomputed (settled before the snapshot)")
        click.echo("to recompute those rounds, verify on a node that has all blocks")
    for task in answer["reexecution"]:
        line = f"task {title(task['task'])}: {task['reexecuted']} of {task['settled']} learning rounds recomputed"
        if task.get("is_withheld"):
            line += (
                "; this node neither validates nor took part, so it does not get the sites' updates: verify at a "
                "validator, or at the task's requester or a participant"
            )
        elif task["missing"]:
            since = task["possible_from"]
            line += (
                f"; models of older rounds are no longer stored, complete from round {since}"
                if since
                else "; models are missing"
            )
        paragraph(line)
        if task["losses"]:
            paragraph(f"task {title(task['task'])}: {task['recomputed']} of {task['losses']} losses recomputed")
        for skipped_check in task.get("not_recomputed", ()):
            paragraph(f"task {title(task['task'])}: did not recompute its {skipped_check}")
    if answer["is_valid"]:
        click.echo(f"the chain is valid{_unchecked_text(answer)}")


def _unchecked_text(answer: "chain_types.Verification") -> str:
    """The clause that qualifies the verdict if --reexecute has left out rounds or losses; otherwise empty."""
    found, skipped = answer["reexecution"], sum(one["rounds"] for one in answer.get("skipped", ()))
    counts = {
        "learning rounds": (sum(one["reexecuted"] for one in found), skipped + sum(one["settled"] for one in found)),
        "losses": (sum(one["recomputed"] for one in found), sum(one["losses"] for one in found)),
    }
    gaps = [f"{total - done} of {total} {what}" for what, (done, total) in counts.items() if done < total]
    return f", but {' and '.join(gaps)} remain unchecked" if gaps else ""


@click.command(epilog=examples("bflnode block latest", "bflnode block 12 --full", "bflnode block 12 --json"))
@click.argument("reference", metavar="[HEIGHT|ID|latest|list]", default="latest")
@reading_options
@full_option
def block(reference: str, home: "Home", as_json: bool, is_full: bool = False) -> None:
    """Show a block with its transactions and signatures.

    A block with a round's aggregation also shows that round, as `bflnode round` does. ID is a block id or a prefix of
    one. `block list` lists the latest blocks.
    """
    if reference == "list":
        click.get_current_context().invoke(chain_list, home=home, as_json=as_json)
        return
    with reading(home) as reader:
        answer = reader.block(reference=reference)
        if reference.isdecimal() and len(reference) >= MIN_PREFIX:
            _explain_digits(reader, reference, answer["height"])
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_block, label=label, is_full=is_full))


def _explain_digits(reader: "Reader", digits: str, height: int) -> None:
    """Say which reading was taken, where digits can be a height or the beginning of an id."""
    from bflnode.node.api.errors import InspectionError, RpcError

    if height != int(digits):
        notify(f"? {digits} is not a height of this chain, but begins the id of block {height}")
        return
    with suppress(InspectionError, RpcError):  # no single id begins with them
        if (other := reader.block(reference=f"0x{digits}")["height"]) != height:
            notify(f"? {digits} is read as a height. It also begins the id of block {other}: write 0x{digits} for that")


def _render_block(answer: "chain_types.Block", label: Labels, is_full: bool) -> None:
    heading = _block_facts(answer, label, is_full)
    rounds = answer["rounds"]
    views = [entry["view"] for entry in rounds if entry["view"] is not None]
    for entry in rounds:
        heading += [("round", _round_title(entry))] * (entry["view"] is None)
        heading += [("note", label.in_text(entry["note"]))] * bool(entry["note"])
    if views and len(answer["transactions"]) == 1 and not is_full:
        [only] = answer["transactions"]
        heading.append(("transaction", f"{short(only['id'])}, {only['kind']} by {label(only['sender'])}"))
    else:
        facts(heading)
        heading = []
        table(
            ["transaction id", "kind", "sender", "bytes"],
            [
                (short(entry["id"]), entry["kind"], label(entry["sender"]), entry["size_bytes"])
                for entry in answer["transactions"]
            ],
            empty="no transactions",
        )
    for view in views:
        render_view(view, label, [*heading, ("round", f"{_round_title(view)}, {view['status']}")], [])
        print_next_steps(view, is_full=is_full)
    if rounds and not views:
        paragraph("The whole round: " + task_command(f"round {rounds[0]['number']}", rounds[0]["task"]))


def _block_facts(answer: "chain_types.Block", label: Labels, is_full: bool) -> Facts:
    signatures = len(answer["commit"]["signatures"])
    signed = f"signed by {signatures} validator{'s' * (signatures != 1)}"
    lines: Facts = [
        ("block", f"{answer['height']} ({short(answer['id'])}), {moment(answer['time_ms'])}, {signed}"),
        ("proposer", label.with_id(answer["proposer"])),
    ]
    if is_full:
        lines += [
            ("id", answer["id"]),
            ("parent", answer["header"]["parent"]),
            *([("signers", label.listed(answer["signers"]))] if answer["signers"] else []),
            ("BFT round", answer["agreement_round"]),
            ("state root", answer["state_root"]),
            ("size", f"{answer['size_bytes']} bytes"),
        ]
    return lines


def _round_title(entry: "BlockRound | RoundView") -> str:
    return f"{entry['number']} of task {title_of_task_in(entry)}"


@click.command(
    epilog=examples(
        "bflnode tx 5f0c",
        "bflnode tx list",
        "bflnode tx list --totals",
        "bflnode tx list south --count 100 --before 5000 --json",
    )
)
@click.argument("identifier", metavar="[ID|list]", default="list")
@click.argument("account", required=False)
@reading_options
@click.option("-n", "--count", type=click.IntRange(1), help=f"Number of entries to list; default: {LISTED_ENTRIES}.")
@click.option("--before", type=click.IntRange(1), help="List only entries below this height.")
@click.option("--all", "show_all", is_flag=True, help="Also list the node's free transactions, such as COMMIT.")
@click.option("--totals", is_flag=True, help="With `list`: add up the whole history by task and reason.")
def tx(
    identifier: str,
    home: "Home",
    as_json: bool,
    account: str | None = None,
    count: int | None = None,
    before: int | None = None,
    show_all: bool = False,
    totals: bool = False,
) -> None:
    """Show a transaction, or list an account's transactions.

    ID is a transaction id or a prefix of one, as `bflnode block` lists them.

    `tx list` shows the history of ACCOUNT, by default this node's, newest first: its transactions, the transfers to it
    and its pay, each with counterpart, amount and reason. The list always ends with a whole block.
    """
    if totals:
        if identifier != "list" or count or before or show_all:
            raise click.UsageError("--totals is for `bflnode tx list`, without --count, --before and --all.")
        list_totals(home, account or "", as_json=as_json)
        return
    if identifier == "list":
        list_transactions(home, account or "", count or LISTED_ENTRIES, before, show_all=show_all, as_json=as_json)
        return
    if account is not None or count or before or show_all:
        raise click.UsageError("ACCOUNT, --count, --before and --all are for `bflnode tx list`.")
    with reading(home) as reader:
        answer = reader.tx(reference=identifier)
        label = labels_of(reader)
        tasks = {} if as_json else task_labels(reader)
    emit(answer, as_json, partial(_render_transaction, label=label, tasks=tasks))


def _render_transaction(answer: "chain_types.Transaction", label: Labels, tasks: dict[str, str]) -> None:
    from bflnode.node.reports.record_text import body_facts

    accounts = {account: label.with_id(account) for account in label.names.values()}
    if answer["status"] == "included":
        place = f"block {answer['height']}, position {answer['index']}, {moment(answer['time_ms'])}"
    else:
        place = f"pending, {pending_reason(answer) or 'not yet in a block'}"
    facts(
        [
            ("transaction", answer["id"]),
            ("status", place),
            ("kind", answer["kind"]),
            ("sender", label.with_id(answer["sender"])),
            ("nonce", answer["nonce"]),
            ("fee", f"{plain_tokens(answer['fee'])} tokens"),
            ("size", f"{answer['size_bytes']} bytes"),
        ]
    )
    if body := body_facts(answer["body"], accounts | tasks):
        click.echo()
        facts(body)


@click.command("round", epilog=examples("bflnode round latest", "bflnode round 3 --full", "bflnode round 3 --json"))
@round_selector("current", "[N|current|latest|list]")
@reading_options
@task_option
@full_option
def learning_round(number: str, home: "Home", as_json: bool, task: str, is_full: bool = False) -> None:
    """Show a learning round: its aggregator, model hashes, clusters and pay.

    Shows how the aggregator was elected, how many validators signed, whether each revealed model matches its
    commitment, and each exclusion with its reason. `current` is the running round and `latest` the last settled one.
    `round list` lists the rounds.
    """
    if number == "list":
        click.get_current_context().invoke(learning_rounds, home=home, as_json=as_json, task=task)
        return
    with reading(home) as reader:
        answer = reader.round(number=number, task=task)
        label = labels_of(reader)
        if number in ("current", "latest") or answer["status"] == "running":
            warn_if_stale(reader, as_json)
    emit(answer, as_json, partial(render_round, label=label, is_full=is_full))


@click.command("rounds", epilog=examples("bflnode rounds", "bflnode rounds --json"))
@reading_options
@task_option
def learning_rounds(home: "Home", as_json: bool, task: str) -> None:
    """List the settled learning rounds."""
    with reading(home) as reader:
        task, title = chosen_task(reader, task)
        answer = reader.rounds(task=task)
        label = labels_of(reader)
    emit(answer, as_json, partial(_render_rounds, label=label, task=title))
    if answer and not as_json:
        paragraph(f"One round in detail: {task_command('round latest', task)}")


def _render_rounds(rounds: "list[learning_types.RoundLine]", label: Labels, task: str) -> None:
    paragraph(f"task {task}")
    table(
        ["round", "status", "attempt", "block", "duration", "included", "cluster sizes", "aggregator"],
        [
            (
                entry["number"],
                "spoilt" if entry["is_spoilt"] else entry["status"],
                entry["attempt"] + 1,
                entry["height"],
                duration(entry["duration_ms"]),
                f"{entry['included']} of {entry['clients']}",
                " + ".join(map(str, entry["clusters"])) or "-",
                label(entry["aggregator"]),
            )
            for entry in rounds
        ],
        empty="no learning round is settled yet",
    )


@click.command(epilog=examples("bflnode clusters 3", "bflnode clusters latest --json"))
@round_selector("latest")
@reading_options
@task_option
@full_option
def clusters(number: str, home: "Home", as_json: bool, task: str, is_full: bool = False) -> None:
    """Show how a learning round's clusters and centroids came about.

    Lists the probe samples behind the prototypes, the Pearson correlation matrix, the clusters with their models, each
    client's distance to its cluster's mean, and the validators that join the packing queue. If the clusters rest on
    the mean correlations of all rounds so far, that matrix comes first.
    """
    from .cluster_text import render_clusters

    with reading(home) as reader:
        task, title = chosen_task(reader, task)
        answer = reader.clusters(number=number, task=task)
        label = labels_of(reader)
    emit(answer, as_json, partial(render_clusters, label=label, task=title, is_full=is_full))
