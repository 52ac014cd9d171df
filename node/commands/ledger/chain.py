"""The verbs about the chain: blocks, transactions, learning rounds, clusters, verification."""

from typing import TYPE_CHECKING

import click

from bflnode.node.api.named_metrics import has_custom_metrics, metric_names
from bflnode.node.commands.console.comparison import comparison_facts
from bflnode.node.commands.console.measures import metric_facts
from bflnode.node.commands.console.options import examples, reading, reading_options, require_valid, task_option
from bflnode.node.commands.console.output import emit, facts, table
from bflnode.node.formatting import duration, moment, percent, short

if TYPE_CHECKING:
    from bflnode.node.api import chain_types, learning_types
    from bflnode.node.config.home import Home

SHOWN_BODY = 160
"""Characters of a field of a transaction's body: a similarity matrix has 130,000."""


@click.group(epilog=examples("bflnode chain head", "bflnode chain list --count 5", "bflnode chain verify --reexecute"))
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


@chain.command("list", epilog=examples("bflnode chain list", "bflnode chain list --count 50 --before 1000"))
@reading_options
@click.option("--count", default=20, show_default=True, type=click.IntRange(1, 100), help="Number of blocks to list.")
@click.option("--before", type=click.IntRange(1), help="List only blocks below this height.")
def chain_list(home: "Home", as_json: bool, count: int, before: int | None) -> None:
    """List the latest blocks, newest first."""
    with reading(home) as reader:
        answer = reader.blockchain(count=count, before=before)
    emit(answer, as_json, lambda blocks: _render_blocks(blocks, before))


def _render_blocks(blocks: "list[chain_types.BlockLine]", before: int | None) -> None:
    table(
        ["height", "block id", "time", "proposer", "round", "transactions"],
        [
            (
                block["height"],
                block["id"],
                moment(block["time_ms"]),
                short(block["proposer"]),
                block["agreement_round"],
                _kinds_text(block["kinds"]),
            )
            for block in blocks
        ],
        empty="this node has no blocks yet" if before is None else f"this node has no blocks below height {before}",
    )


def _kinds_text(kinds: list[str]) -> str:
    counts = {kind: kinds.count(kind) for kind in dict.fromkeys(kinds)}
    return ", ".join(kind if count == 1 else f"{count} {kind}" for kind, count in counts.items()) or "none"


@chain.command("verify", epilog=examples("bflnode chain verify", "bflnode chain verify --reexecute --json"))
@reading_options
@click.option(
    "--reexecute", is_flag=True, help="Also recompute the aggregation of every learning round from the stored models."
)
def chain_verify(home: "Home", as_json: bool, reexecute: bool) -> None:
    """Verify the whole chain by re-executing every block.

    Checks hashes, signatures, commits, Merkle roots and payouts from the genesis on. With --reexecute every aggregation
    is recomputed too: output models must match bit for bit, and similarities within the task's tolerance. If the node
    is running, it does the verification, and fetches the models that it lacks from its peers. Reports the first fault
    with exit code 4.
    """
    with reading(home) as reader:
        answer, is_running = reader.verify(reexecute=reexecute), reader.is_running
    emit(answer, as_json, _render_verification)
    if not is_running and any(task["missing"] for task in answer["reexecution"]):
        click.echo("start the node and verify again: a running node fetches missing models from its peers", err=True)
    require_valid(answer)


def _render_verification(answer: "chain_types.Verification") -> None:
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
        click.echo(f"from block {base + 1} on: this node's chain starts from a snapshot at height {base}")
    if skipped := answer.get("skipped"):
        for one in skipped:
            rounds = "round 1" if one["rounds"] == 1 else f"rounds 1 to {one['rounds']}"
            click.echo(f"task {short(one['task'])}: {rounds} not recomputed (settled before the snapshot)")
        click.echo("to recompute those rounds, verify on a node that has all blocks")
    for task in answer["reexecution"]:
        line = f"task {short(task['task'])}: {task['reexecuted']} of {task['settled']} learning rounds recomputed"
        if task["missing"]:
            since = task["possible_from"]
            line += (
                f"; models of older rounds are no longer stored, complete from round {since}"
                if since
                else "; models are missing"
            )
        click.echo(line)
        if task["losses"]:
            click.echo(f"task {short(task['task'])}: {task['recomputed']} of {task['losses']} losses recomputed")
    if answer["is_valid"]:
        click.echo("the chain is valid")


@click.command(epilog=examples("bflnode block latest", "bflnode block 12", "bflnode block 12 --json"))
@click.argument("reference", metavar="HEIGHT|ID|latest", default="latest")
@reading_options
def block(reference: str, home: "Home", as_json: bool) -> None:
    """Show a block with its transactions and signatures."""
    with reading(home) as reader:
        answer = reader.block(reference=reference)
    emit(answer, as_json, _render_block)


def _render_block(answer: "chain_types.Block") -> None:
    header = answer["header"]
    facts(
        [
            ("height", answer["height"]),
            ("block", answer["id"]),
            ("parent", header["parent"]),
            ("time", moment(answer["time_ms"])),
            ("proposer", answer["proposer"]),
            ("consensus round", answer["agreement_round"]),
            ("signatures", f"{len(answer['commit']['signatures'])} in the commit"),
            ("state root", answer["state_root"]),
            ("size", f"{answer['size_bytes']} bytes"),
        ]
    )
    table(
        ["transaction id", "kind", "sender", "bytes"],
        [(entry["id"], entry["kind"], short(entry["sender"]), entry["size_bytes"]) for entry in answer["transactions"]],
        empty="no transactions",
    )


@click.command(epilog=examples("bflnode tx 5f0c…", "bflnode tx 5f0c… --json"))
@click.argument("identifier", metavar="ID")
@reading_options
def tx(identifier: str, home: "Home", as_json: bool) -> None:
    """Show a transaction and the block that includes it."""
    with reading(home) as reader:
        answer = reader.tx(reference=identifier)
    emit(answer, as_json, _render_transaction)


def _render_transaction(answer: "chain_types.Transaction") -> None:
    body = []
    for name, value in answer["body"].items():
        text = str(value)
        shown = text if len(text) <= SHOWN_BODY else f"{text[:SHOWN_BODY]}… ({len(text)} characters, see --json)"
        body.append((f"  {name}", shown))
    if answer["status"] == "included":
        place = f"block {answer['height']}, position {answer['index']}, {moment(answer['time_ms'])}"
    else:
        place = f"pending, {answer['obstacle']}" if answer["obstacle"] else "pending, not yet in a block"
    facts(
        [
            ("transaction", answer["id"]),
            ("status", place),
            ("kind", answer["kind"]),
            ("sender", answer["sender"]),
            ("nonce", answer["nonce"]),
            ("fee", f"{answer['fee']} micro-tokens"),
            ("size", f"{answer['size_bytes']} bytes"),
            ("body", ""),
            *body,
        ]
    )


@click.command("round", epilog=examples("bflnode round current", "bflnode round 3", "bflnode round 3 --json"))
@click.argument("number", metavar="N|current|latest", default="current")
@reading_options
@task_option
def learning_round(number: str, home: "Home", as_json: bool, task: str) -> None:
    """Show the details of a learning round.

    Shows the phase, clients, exclusions with their reasons, clusters and attestations.
    """
    with reading(home) as reader:
        answer = reader.round(number=number, task=task)
    emit(answer, as_json, _render_round)


def _render_round(answer: "learning_types.Round") -> None:
    from bflnode.node.commands.console.task_report import epsilon_heading

    lines: list[tuple[str, object]] = [
        (
            "learning round",
            f"{answer['number']} of {answer['rounds']}, attempt {answer['attempt'] + 1}, {answer['status']}",
        ),
        ("task", f"{answer['task_name']} {answer['task']}"),
        ("strategy", answer["rule"]),
        ("opened", f"block {answer['opened_height']}, {moment(answer['opened_ms'])}"),
        ("aggregator", answer["aggregator"]),
    ]
    if answer["status"] == "running":
        lines += [
            ("phase", f"{answer['phase']}, until {moment(answer['deadline_ms'])} at the latest"),
            ("failover order", ", ".join(short(account) for account in answer["line"][1:]) or "-"),
        ]
    else:
        lines.append(("settled", f"block {answer['height']}, after {duration(answer['duration_ms'])}"))
    if answer.get("problem"):  # older nodes don't say it
        lines.append(("void because" if answer["status"] == "void" else "problem", answer["problem"]))
    lines += [("note", remark) for remark in answer.get("remarks", ())]
    if unchanged := [short(client["account"]) for client in answer["clients"] if client.get("is_unchanged")]:
        lines.append(("unchanged models", f"{', '.join(unchanged)}: no pay and no penalty"))
    good = sum(vote["fault"] == "none" for vote in answer["attestations"])
    lines += [
        ("aggregate", answer["aggregate"]),
        ("attested", f"{good} good, {len(answer['attestations']) - good} bad"),
    ]
    for entry in answer["own"]:
        if comparison := entry.get("comparison"):
            lines += comparison_facts(comparison)
            continue
        if has_custom_metrics(entry) or not metric_names([entry]):
            lines += [(f"local {name}", text) for name, text in metric_facts(entry)]
            continue
        measured = f"received {percent(entry['received_accuracy'])}, after training {percent(entry['post_accuracy'])}"
        lines.append(("local accuracy", measured))
    facts(lines)
    heading = epsilon_heading(answer["clients"])
    table(
        ["client", "samples", "committed", "revealed", *heading, "model id", "cluster", "excluded"],
        [
            (
                short(client["account"]),
                client["samples"] if answer["publishes_count"] else None,
                client["commit"] is not None,
                client["reveal"] is not None,
                *(f"{client['epsilon']:.2f}" for _ in heading),
                short(client["model"]),
                client["cluster"],
                "-" if client["exclusion"] == "none" else client["exclusion"].replace("_", " "),
            )
            for client in answer["clients"]
        ],
    )


@click.command("rounds", epilog=examples("bflnode rounds", "bflnode rounds --json"))
@reading_options
@task_option
def learning_rounds(home: "Home", as_json: bool, task: str) -> None:
    """List the settled learning rounds."""
    with reading(home) as reader:
        answer = reader.rounds(task=task)
    emit(answer, as_json, _render_rounds)


def _render_rounds(rounds: "list[learning_types.RoundLine]") -> None:
    table(
        ["round", "status", "attempt", "block", "duration", "included", "clusters", "aggregator"],
        [
            (
                entry["number"],
                "spoilt" if entry.get("is_spoilt") else entry["status"],
                entry["attempt"] + 1,
                entry["height"],
                duration(entry["duration_ms"]),
                f"{entry['included']} of {entry['clients']}",
                " + ".join(map(str, entry["clusters"])) or "-",
                short(entry["aggregator"]),
            )
            for entry in rounds
        ],
        empty="no learning round is settled yet",
    )


@click.command(epilog=examples("bflnode clusters 3", "bflnode clusters latest --json"))
@click.argument("number", metavar="N|latest", default="latest")
@reading_options
@task_option
def clusters(number: str, home: "Home", as_json: bool, task: str) -> None:
    """Show a learning round's clusters, centroids and models.

    With --json the output also has the similarity matrix.
    """
    with reading(home) as reader:
        answer = reader.clusters(number=number, task=task)
    emit(answer, as_json, _render_clusters)


def _render_clusters(answer: "learning_types.Clusters") -> None:
    click.echo(
        f"learning round {answer['number']}: {len(answer['clusters'])} clusters of {len(answer['clients'])} clients"
    )
    table(
        ["cluster", "size", "members", "centroid", "model id"],
        [
            (
                entry["label"],
                entry["size"],
                " ".join(short(member) for member in entry["members"]),
                short(entry["centroid"]),
                short(entry["output"]),
            )
            for entry in answer["clusters"]
        ],
    )
