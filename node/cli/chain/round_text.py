"""A learning round in a terminal: the view that `round` and `block` share, and the details that `--full` adds.

The node computes the view. This module only prints it, and imports little, so that both commands start quickly.
"""

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from bflnode.node.api.private_findings import PRIVATE_TOPIC, private_finding_texts
from bflnode.node.api.round_view import OWN_TOPIC, shown_lines
from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.members import Labels
from bflnode.node.cli.console.options import rpc_token_file, rpc_url
from bflnode.node.cli.console.output import Facts, facts, paragraph, table
from bflnode.node.support.formatting import (
    duration,
    moment,
    natural_order,
    percent,
    plain_tokens,
    short,
    title_of_task_in,
    without_password,
)

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Round
    from bflnode.node.api.round_view import RoundView, ViewClient


COMMITMENT_DIGITS = 8
"""No command takes a commitment, so its column can be narrower than an id's."""


def render_round(answer: "Round", label: Labels, *, is_full: bool) -> None:
    """Print a round on one screen, or with all details."""
    view = answer["view"]
    heading, expelled = _heading_facts(answer), _expulsion_facts(answer, label)
    details = _detail_facts(answer, label) if is_full else []
    private: Facts = [(PRIVATE_TOPIC, label.in_text(text)) for text in private_finding_texts(answer)]
    render_view(view, label, heading, private + expelled + details)
    if is_full:
        _print_submissions(answer, label)
        _print_checks(view, label)
    print_next_steps(view, is_full=is_full)


def render_view(view: "RoundView", label: Labels, before: Facts, after: Facts) -> None:
    """Print the view's summary between other facts, and then its clients."""
    topics = {OWN_TOPIC: f"{OWN_TOPIC} *"} if any(client["is_own"] for client in view["clients"]) else {}
    summary = [
        (topics.get(line["topic"], line["topic"]), with_home(label.in_text(line["text"]))) for line in shown_lines(view)
    ]
    facts([*before, *summary, *after])
    clients = sorted(
        view["clients"],
        key=lambda one: (not one["is_aggregated"], one["cluster"], natural_order(label(one["account"]))),
    )
    columns: dict[str, Sequence[object]] = {
        "client": [label(one["account"]) + " *" * one["is_own"] for one in clients],
        "model hash": [short(one["model"]) for one in clients],
        "commitment": [one["commitment"] and one["commitment"][:COMMITMENT_DIGITS] for one in clients],
        "match": ["MISMATCH" if one["matches"] is False else one["matches"] for one in clients],
        "cluster" if view["has_clusters"] else "aggregated": [_place(one, view) for one in clients],
    }
    if any(one["epsilon"] is not None for one in clients):
        columns["epsilon spent"] = [f"{one['epsilon']:.2f}" for one in clients]
    if view["pay"] is not None:
        columns["paid"] = [plain_tokens(one["pay"] or 0) for one in clients]
    if view["pay"] is not None and view["pay"]["is_evaluated"]:
        columns["Shapley pay"] = [plain_tokens(one["contribution_pay"] or 0) for one in clients]
    table(list(columns), zip(*columns.values(), strict=True), has_gap=False)


def print_next_steps(view: "RoundView", *, is_full: bool) -> None:
    """Print the commands that explain the pay and the clusters, or that show a settled round."""
    number, task = view["number"], str(view["task_number"])
    if view["pay"] is not None:
        has_clusters = view["has_clusters"] and view["aggregate"] is not None
        screens = ("reward explain", "clusters") if has_clusters else ("reward explain",)
        commands = [task_command(f"{words} {number}", task) for words in screens]
        paragraph(f"Next: {', '.join([*commands, *['--full'] * (not is_full)])}")
        return
    advice = "No round of this task is settled yet"
    if number > 1:
        advice = f"Last settled round: {task_command(f'round {number - 1}', task)}"
    paragraph(advice if is_full else f"{advice}; details: --full")


def task_command(words: str, task: str | None) -> str:
    """A command to advise, which asks the same node about the same task."""
    url = rpc_url()
    node = "" if url is None else f" --rpc {shlex.quote(without_password(url))}"
    if url is not None and (token_file := rpc_token_file()) is not None:
        node += f" --rpc-token-file {shlex.quote(str(token_file))}"
    return with_home(f"`bflnode {words} --task {short(task)}{node}`")


def _place(client: "ViewClient", view: "RoundView") -> str:
    if client["exclusion"] != "none":
        return "excluded"
    if not client["is_aggregated"]:
        return "-"
    role = " centroid" if client["is_centroid"] else " tied" * client.get("is_tied", False)
    return f"{client['cluster']}{role}" if view["has_clusters"] else "yes"


def _heading_facts(answer: "Round") -> Facts:
    text = f"{answer['number']} of {answer['rounds']} of task {title_of_task_in(answer)}"
    if answer["attempt"]:
        text += f", attempt {answer['attempt'] + 1}"
    if answer["status"] == "running":
        phase = f"{answer['phase']}, until {moment(answer['deadline_ms'])} at the latest"
        return [("round", f"{text}, running"), ("phase", phase)]
    heading: Facts = [("round", f"{text}, {answer['status']} in block {answer['height']}")]
    if answer["problem"]:
        heading.append(("void because" if answer["status"] == "void" else "problem", with_home(answer["problem"])))
    return heading


def _expulsion_facts(answer: "Round", label: Labels) -> Facts:
    if not (expelled := answer["expelled"]):
        return []
    from bflnode.node.cli.console.task_report import expulsion_facts

    return expulsion_facts(expelled, label)


def _detail_facts(answer: "Round", label: Labels) -> Facts:
    lines: Facts = [
        ("strategy", answer["rule"]),
        ("opened", f"block {answer['opened_height']}, {moment(answer['opened_ms'])}"),
    ]
    if answer["status"] == "running":
        lines.append(("failover order", label.listed(answer["line"][1:]) or "-"))
    else:
        lines.append(("duration", duration(answer["duration_ms"])))
    verdicts = (
        f"{label(vote['account'])} {'good' if vote['fault'] == 'none' else vote['fault'].replace('_', ' ')}"
        for vote in answer["attestations"]
    )
    lines += [("aggregate", short(answer["aggregate"])), ("attested", ", ".join(verdicts) or "-")]
    lines += [(f"cluster {one['label']}", f"model {short(one['output'])}") for one in answer["clusters"]]
    return lines + _label_report_facts(answer, label) + _local_facts(answer)


def _label_report_facts(answer: "Round", label: Labels) -> Facts:
    """The reports of wrong labels; clients whose reports had the same effect share a line."""
    reporters: dict[str, list[str]] = {}
    for client in answer["clients"]:
        if text := client["label_report_text"]:
            reporters.setdefault(text, []).append(client["account"])
    return [("label report", f"{label.listed(accounts)}: {text}") for text, accounts in reporters.items()]


def _local_facts(answer: "Round") -> Facts:
    """This node's own measurements in the round."""
    from bflnode.node.api.named_metrics import has_custom_metrics, metric_names
    from bflnode.node.cli.console.comparison import comparison_facts
    from bflnode.node.cli.console.measures import metric_facts

    lines: Facts = []
    for entry in answer["own"]:
        if comparison := entry.get("comparison"):
            lines += comparison_facts(comparison)
        elif has_custom_metrics(entry) or not metric_names([entry]):
            lines += [(f"local {name}", text) for name, text in metric_facts(entry)]
        else:
            received, trained = percent(entry["received_accuracy"]), percent(entry["post_accuracy"])
            lines.append(("local accuracy", f"received {received}, after training {trained}"))
    return lines


def _print_submissions(answer: "Round", label: Labels) -> None:
    table(
        ["client", "samples", "sent", "model id", "cluster", "excluded"],
        [
            (
                label(client["account"]),
                client["samples"] if answer["publishes_count"] else None,
                "reveal" if client["reveal"] else "commit" if client["commit"] else "nothing",
                short(client["model"]),
                client["cluster"],
                "-" if client["exclusion"] == "none" else client["exclusion"].replace("_", " "),
            )
            for client in answer["clients"]
        ],
    )


def _print_checks(view: "RoundView", label: Labels) -> None:
    """Print each commitment in full, above its recomputation."""
    for client in view["clients"]:
        if client["commitment"] is None:
            continue
        steps = (("committed", client["commit_height"]), ("revealed", client["reveal_height"]))
        blocks = "".join(f", {step} in block {height}" for step, height in steps if height is not None)
        lines: Facts = [("client", label(client["account"]) + blocks), ("commitment", client["commitment"])]
        facts([*lines, ("recomputed", client["recomputed"])])
        click.echo()
