"""Scores one run of a cell. benchmarks/README.md defines the figures."""

from functools import cache, lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.task import Exclusion

from .cells import OUTAGE_ROUND, Cell, Layout
from .ledger import CellRun, TrainingCache
from .sites import Sites, draw

CURRENT, ONE_CLUSTER = "current", "one-cluster"
RULES = {
    CURRENT: {"edition": LATEST_EDITION, "task": {}},
    ONE_CLUSTER: {"edition": 9, "task": {"clusters": 1}},
}
"""The reference has a frozen edition, so no change of the rules affects it."""

JOINT_ROUNDS = 3


def rules_for(cell: Cell) -> list[str]:
    needs_one_cluster = cell.kind == "ungrouped" or cell.has_joint_rounds
    return [rules for rules in RULES if rules != ONE_CLUSTER or needs_one_cluster]


@lru_cache(1)
def _prepared(layout: Layout, folder: Path, seed: int) -> tuple[Sites, TrainingCache]:
    return draw(layout, folder, seed), {}


def measure(cell: Cell, rules: str, seed: int, folder: Path) -> dict[str, Any]:
    sites, trained = _prepared(cell.layout, folder, seed)
    settings, honest = RULES[rules] | {"seeds": [seed]}, range(cell.faulty.start)
    shares = np.bincount([int(cell.layout.groups[site]) for site in honest]) / len(honest)

    def result(task: CellRun) -> float:
        return shares @ sites.accuracies(task.network(task.result), sites.group_weights)

    with TemporaryDirectory() as scratch:
        run = CellRun(cell, sites, settings, Path(scratch, "task"), trained)
        if cell.event.missed:
            row = _play_outage(run, cell, sites, shares)
        else:
            list(run.rounds())
            row = {
                "served": np.mean([sites.accuracies(run.personalised[at], sites.own_weights[[at]]) for at in honest])
            }
        row |= {"result": result(run), "chance": 100 / sites.outside.classes, **_pay_and_clusters(run, cell)}
        if cell.has_joint_rounds and rules != ONE_CLUSTER:
            initial = run.path(run.result).rename(Path(scratch, "result.safetensors"))
            settings |= {"rounds": JOINT_ROUNDS, "task": {"clusters": 1, "label_check": False, "initial": str(initial)}}
            joint = CellRun(cell, sites, settings, Path(scratch, "joint"), trained)
            list(joint.rounds())
            row["joint"] = result(joint)
    return row


def _play_outage(run: CellRun, cell: Cell, sites: Sites, shares: np.ndarray) -> dict[str, Any]:
    """The largest falls since the round before the outage. The result is scored on the majority, if there is one."""
    groups, curves = list(map(int, cell.layout.groups)), []
    weights = shares > 0.5 if shares.max() > 0.5 else shares
    scores = cache(lambda blob: sites.accuracies(run.network(blob), sites.group_weights))
    for record in run.rounds():
        if record.number >= OUTAGE_ROUND - 1:
            bases = [scores(run.chain.base(site))[group] for site, group in enumerate(groups)]
            curves.append([weights @ scores(run.result), *np.bincount(groups, bases) / np.bincount(groups)])
    result_fall, *group_falls = curves[0] - np.min(curves, axis=0)
    return {"result_fall": result_fall, "group_fall": max(group_falls)}


def _pay_and_clusters(run: CellRun, cell: Cell) -> dict[str, Any]:
    """A site's pay is relative to each round's highest, over the rounds in which it trains. Once expelled, it is 0."""
    pay: list[list[float]] = [[] for _ in cell.layout.groups]
    rounds = []
    for number in range(1, cell.event.rounds + 1):
        clients = {run.chain.number_of(one.account): one for one in run.chain.settled(number).clients}
        highest, marks = max(one.gross for one in clients.values()), ["."] * len(pay)
        for site in cell.present(number):
            client = clients.get(site)
            pay[site].append(client.gross / highest if client else 0)
            marks[site] = "x"
            if client:
                marks[site] = str(client.cluster) if client.exclusion is Exclusion.NONE else client.exclusion.name[0]
        rounds.append("".join(marks))
    honest, faulty = np.split([np.mean(own) for own in pay], [cell.faulty.start])
    return {"pay": honest.min(), "faulty_pay": faulty.mean() if cell.faulty else np.nan, "clusters": " ".join(rounds)}
