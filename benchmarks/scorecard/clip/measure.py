"""Scores one run of a study. benchmarks/README.md defines the figures."""

from collections.abc import Sequence
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import numpy as np

from benchmarks.scorecard.grid.cells import Cell, Layout
from benchmarks.scorecard.grid.ledger import CellRun, TrainingCache
from benchmarks.scorecard.grid.sites import Sites, draw
from bflnode.consensus.chain.task import Exclusion, SettledRound
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.samples import LabelledData
from bflnode.node.experiments.chain import FinalPayout

from .studies import Consortium

VALIDATION_SAMPLES = 250
"""They are outside samples of the first group, and affect only the pay."""


class _Run(CellRun):
    personalises = False
    final_payouts: Sequence[FinalPayout] = ()

    def __init__(self, cell: Cell, sites: Sites, *arguments: Any) -> None:
        rows = np.random.default_rng(0).permutation(np.flatnonzero(sites.group_weights[0]))
        self._held = sites.outside.take(rows[:VALIDATION_SAMPLES])
        super().__init__(cell, sites, *arguments)

    def _validation_file(self, _given: LabelledData | None) -> bytes:
        return serialize_samples(self._held.inputs, self._held.labels) if self._task.pay == "shapley" else b""

    def _pay_contributions(self, *arguments: Any) -> list[FinalPayout]:
        self.final_payouts = payouts = super()._pay_contributions(*arguments)
        return payouts


@lru_cache(1)
def _prepared(layout: Layout, folder: Path, seed: int) -> tuple[Sites, TrainingCache]:
    return draw(layout, folder, seed), {}


def measure(consortium: Consortium, cell: Cell, rules: dict[str, object], seed: int, folder: Path) -> dict[str, float]:
    sites, trained = _prepared(cell.layout, folder, seed)
    settings = {"seeds": [seed], "task": consortium.task | rules}
    with TemporaryDirectory() as scratch, patch("os.fsync"):  # no file outlives the run
        run = _Run(cell, sites, settings, Path(scratch, "task"), trained)
        rounds = {record.number: run.chain.settled(record.number) for record in run.rounds()}
        return _accuracies(run, cell, sites) | _pay(run, cell, rounds) | _verdicts(run, cell, rounds)


def _accuracies(run: _Run, cell: Cell, sites: Sites) -> dict[str, float]:
    groups = [int(group) for group in cell.layout.groups[: cell.faulty.start]]
    bases = [run.chain.base(site) for site in range(len(groups))]
    models = dict.fromkeys([run.result, *bases])
    scores = {model: sites.accuracies(run.network(model), sites.group_weights) for model in models}
    received = [scores[base][group] for base, group in zip(bases, groups, strict=True)]
    return {"result": scores[run.result][groups].mean(), "received": np.mean(received)}


def _pay(run: _Run, cell: Cell, rounds: dict[int, SettledRound]) -> dict[str, float]:
    """The pay for the rounds of the fault, or for all rounds, as a multiple of the mean honest site's."""
    pay = np.zeros(len(cell.layout.groups))
    for number in cell.event.faulty_rounds if cell.faulty else rounds:
        for client in rounds[number].clients:
            pay[run.chain.number_of(client.account)] += client.gross
    for payout in run.final_payouts:
        pay[payout.client] += payout.amount
    honest, faulty = np.split(pay / pay[: cell.faulty.start].mean(), [cell.faulty.start])
    return {"lowest_pay": honest.min(), "faulty_pay": faulty.mean() if cell.faulty else np.nan}


def _verdicts(run: _Run, cell: Cell, rounds: dict[int, SettledRound]) -> dict[str, float]:
    """The rounds that an expelled site misses count as updates that were left out."""
    due, accepted, factors = 0, 0, []
    for number, settled in rounds.items():
        is_honest = [run.chain.number_of(client.account) not in cell.faulty for client in settled.clients]
        due += sum(site not in cell.faulty for site in cell.present(number))
        accepted += sum(is_honest[at] and one.exclusion is Exclusion.NONE for at, one in enumerate(settled.clients))
        factors += [one.factor for one in settled.aggregation.screened if is_honest[one.position] and one.is_clipped]
    return {
        "honest_updates": due,
        "honest_left_out": due - accepted,
        "honest_clipped": len(factors),
        "clipped_rounds": sum(any(one.is_clipped for one in done.aggregation.screened) for done in rounds.values()),
    }
