"""The sentences and tables of the demo's one-screen report. They are made from `Report.to_json`, and print nothing."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, TypeAlias

from bflnode.consensus.codec.types import TOKEN, Amount
from bflnode.fl.data.planted_groups import GROUPS
from bflnode.node.api.bars import bars_text
from bflnode.node.api.statement import statement_table
from bflnode.node.support.formatting import listed, natural_order, percent, short
from bflnode.node.tasks.task_file import DEFAULTS, MICRO, flatten

from .folder import UPDATE_SCALE

Json: TypeAlias = Mapping[str, Any]

Table: TypeAlias = tuple[Sequence[str], list[Sequence[object]]]
"""Headings and rows."""

SHOWN_ROUNDS = 8
"""The last rounds that the table lists: more would not fit a report of 45 lines."""

NAMED_NODES = 6
"""The names of more nodes would not fit one line of the table of rounds, which then has their numbers."""


def is_demo(report: Json) -> bool:
    """Whether a report is of a run on the demo's planted groups."""
    return bool(report.get("groups")) and not report["options"]["is_live"]


def has_race(report: Json) -> bool:
    """Whether the aggregators were elected by a race."""
    return any(line["election"]["method"] == "race" for line in report["rounds"])


def setup_text(report: Json, samples: int) -> str:
    """The data, of which each node has `samples` for training, and the settings. It says what is constructed."""
    options, groups = report["options"], report["groups"]
    rotated = listed([node for node, group in groups.items() if group != GROUPS[0]])
    if len(groups) > NAMED_NODES:
        rotated = "the nodes with odd numbers"
    faulty = [line["node"] for line in report["screening"] if line["is_faulty"]]
    constructed = f"The two groups are constructed: {rotated} see the digits rotated."
    if faulty:
        constructed += f" So is the fault: the updates of {listed(faulty)} are multiplied by {UPDATE_SCALE:g}."
    clusters = "clusters chosen by the data"
    if not report["chain"]["adapts_clusters"]:
        clusters = f"{options['clusters']} cluster" + "s" * (options["clusters"] != 1)
    tasks = f"{options['tasks']} tasks of " * (options["tasks"] > 1)
    epochs = f" of {options['epochs']} epochs" * (options["epochs"] != DEFAULTS.training.epochs)  # the default grows
    screen = flatten(options["agreed"]).get("screen")
    strategy = options["rule"] + f" (BFLN's method; the default is {DEFAULTS.rule})" * (options["rule"] == "paa")
    if report["chain"].get("strategy"):  # the options do not describe it, as with secure aggregation
        strategy = report["chain"]["strategy"]
    elif options["combination"] != "mean":
        strategy += f" with {options['combination']}"
    return (
        f"{len(groups)} nodes learn handwritten digits from {samples} samples each. {constructed} "
        f"Strategy {strategy}, {clusters}, {tasks}{options['rounds']} rounds{epochs}, "
        f"learning rate {options['learning_rate_micro'] / MICRO:g}, {f'screen {screen}, ' if screen else ''}"
        f"seed {options['seed']}."
    )


def round_table(report: Json) -> Table:
    """The first places of the packing queue, the aggregator, and the clusters with centroids of the last rounds."""
    names, has_tasks = _names(report), report["options"]["tasks"] > 1
    prefix = "node" * (len(report["groups"]) > NAMED_NODES)
    rows: list[Sequence[object]] = []
    for line in report["rounds"][-SHOWN_ROUNDS:]:
        queue = [names[one["account"]] for one in line["election"]["candidates"] if one["is_queued"]]
        number = f"{line['task']}/{line['number']}" if has_tasks else line["number"]
        rows.append((number, " ".join(queue) or "empty", line["aggregator"], _clusters_text(line, prefix)))
    clusters = "clusters" + " by node number" * bool(prefix) + " (* centroid)"
    return ("task/round" if has_tasks else "round", "packing queue", "aggregator", clusters), rows


def race_table(report: Json) -> Table:
    """For each task, the nodes' reputation scores, their weights in the race, and the rounds that they won."""
    names, nodes = _names(report), list(report["groups"])
    rows: list[Sequence[object]] = []
    for task, of_task in groupby(report["rounds"], key=lambda line: line["task"]):
        lines = list(of_task)
        drawn = {names[one["account"]]: one for line in lines for one in line["election"]["candidates"]}
        candidates, wins = [drawn.get(node) for node in nodes], Counter(line["aggregator"] for line in lines)
        rows += [
            (task, "reputation", *(one and f"{one['reputation']:g}" for one in candidates)),
            ("", "race weight", *(one and f"{one['weight'] / TOKEN:g}" for one in candidates)),
            ("", "rounds won", *(wins[node] for node in nodes)),
        ]
    return ("task", "", *nodes), rows


RACE_TEXT = "Aggregators are drawn by race weight: stake x (1 + reputation, if positive)."


def found_groups(report: Json, line: Json) -> bool:
    """Whether a round's clusters are the planted groups of the honest nodes, all of which took part."""
    faulty = {one["node"] for one in report["screening"] if one["is_faulty"]}
    honest = {node: group for node, group in report["groups"].items() if node not in faulty}
    planted = [sorted(node for node in honest if honest[node] == group) for group in GROUPS]
    found = ([node for node in cluster if node in honest] for cluster in _clusters(line))
    return sorted(filter(None, found)) == sorted(filter(None, planted))


def groups_text(report: Json) -> str:
    """How often the clusters were the planted groups."""
    found = [found_groups(report, line) for line in report["rounds"]]
    last = "also in the last" if found[-1] else "but not in the last"
    return f"The clusters match the two groups in {sum(found)} of {len(found)} rounds{f', {last}' * any(found)}."


def prototypes_text(report: Json) -> str:
    """How BFLN's method formed the clusters and chose the aggregators; empty for a task that compares updates."""
    lines = [line for line in report["rounds"] if None not in line.get("correlations", [None])]
    if not (report["chain"].get("compares_prototypes") and lines):
        return ""
    within, between = lines[-1]["correlations"]
    queue = " Centroids, with their ties, join the packing queue." * (lines[-1]["election"]["method"] == "cacc")
    return (
        "Clusters follow the Pearson correlation of the models' prototypes, their mean embeddings of probe samples: "
        f"in round {lines[-1]['number']}, {within:.2f} within clusters and {between:.2f} between them.{queue}"
    )


def penalty_texts(report: Json) -> list[str]:
    """Why nodes were barred from tasks, and why rejected updates cost others no reputation."""
    texts, names = [], report.get("names", {})
    barred = [(one["number"], bar) for one in report.get("statements", ()) for bar in one.get("barred", ())]
    if barred:
        numbers = list(dict.fromkeys(number for number, _ in barred))
        bars = list({bar["account"]: bar for _, bar in barred}.values())
        reasons = bars_text(bars, lambda account: names.get(account) or short(account))
        texts.append(f"Barred from task{'s' * (len(numbers) > 1)} {listed(numbers)}: {reasons}")
    if spared := [line["node"] for line in report.get("screening", ()) if line.get("unpenalised")]:
        texts.append(
            f"Rejected updates of {listed(spared)} cost no reputation in rounds that left out more than a third of all "
            "updates. To see the penalty, make at most a third of the nodes faulty."
        )
    return texts


def node_table(report: Json) -> Table:
    """Each node's group, accuracies and income."""
    faulty = {one["node"] for one in report["screening"] if one["is_faulty"]}
    rows: list[Sequence[object]] = []
    for balance in report["balances"]:
        node = balance["node"]
        accuracy = report["accuracies"].get(node, {})
        pay = balance["worth"] + sum(_payments(report, node))
        together, alone = percent(accuracy.get("together")), percent(accuracy.get("alone"))
        group = "faulty" if node in faulty else report["groups"].get(node)
        rows.append((node, group, together, alone, _tokens(pay), _tokens(balance["earned"] - pay)))
    return ("node", "group", "together", "alone", "paid for updates", "paid for duties"), rows


DUTIES_TEXT = "Pay is in tokens, and grows with a cluster's size. Duties, such as aggregating, earn fees."


def contribution_table(report: Json) -> tuple[Table, str] | None:
    """With Shapley pay: the first task's accuracies and statement in one table, and the text below it."""
    statement = next(iter(report.get("statements", ())), None)
    if statement is None or statement["pay"] != "shapley":
        return None
    paid = statement_table(statement, lambda account: report["names"].get(account) or short(account))
    columns = ("rounds", "Shapley value", "total pay")
    cells = {row[0]: dict(zip(paid.headings, row, strict=True)) for row in paid.rows}
    headings, nodes = node_table(report)
    rows: list[Sequence[object]] = [(*row[:4], *map(cells.get(str(row[0]), {}).get, columns)) for row in nodes]
    if report["options"]["tasks"] == 1:
        return ((*headings[:4], *columns), rows), " ".join(["The total pay includes fees.", *paid.notes])
    earned = {line["node"]: _tokens(line["earned"]) for line in report["balances"]}
    first = {report["names"].get(site["account"]): _tokens(site["total"]) for site in statement["sites"]}
    rows = [(*row[:-1], first.get(row[0]), earned[str(row[0])]) for row in rows]
    text = "The last column is the income from all tasks, and the others are of task 0. Pay includes fees."
    return ((*headings[:4], *columns[:-1], "pay", "all tasks"), rows), " ".join([text, *paid.notes])


def other_remarks(report: Json) -> list[str]:
    """The task's remarks, without those on nodes that have a line on their screening."""
    screened = {line["node"] for line in report["screening"]}
    accounts = [short(account) for account, node in _names(report).items() if node in screened]
    return [remark for remark in report["chain"]["remarks"] if not any(account in remark for account in accounts)]


def _payments(report: Json, node: str) -> Iterator[Amount]:
    return (one["net"] for line in report["rounds"] for one in line["payments"] if one["node"] == node)


def _tokens(amount: Amount) -> str:
    return f"{amount / TOKEN:.2f}"


def _names(report: Json) -> dict[str, str]:
    return {line["account"]: line["node"] for line in report["balances"]}


def _clusters(line: Json) -> list[list[str]]:
    members: dict[int, list[str]] = {}
    for payment in line["payments"]:
        if payment["cluster"] is not None:
            members.setdefault(payment["cluster"], []).append(payment["node"])
    return sorted(map(sorted, members.values()))


def _clusters_text(line: Json, prefix: str) -> str:
    def label(node: str) -> str:
        return node.removeprefix(prefix) + "*" * (node in line.get("centroids", ()))

    clusters = (" ".join(map(label, sorted(cluster, key=natural_order))) for cluster in _clusters(line))
    return " ".join(f"[{members}]" for members in clusters) or "void"
