"""A real chain on disk with a contract whose real models are valued: every loss is that of stored files."""

import tempfile
from dataclasses import replace
from itertools import groupby
from math import inf
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import LearningRound, SettledRound
from bflnode.consensus.chain.terms import Screen, Terms, seal_of
from bflnode.consensus.chain.transaction import AggregateBody, TaskJudge, TaskUnseal, TaskValue
from bflnode.consensus.codec.types import Hash
from bflnode.consensus.economy.shapley import coalitions, is_complete, packed, unpacked
from bflnode.consensus.economy.shapley_phases import players, valued_rounds
from bflnode.consensus.rounds.clustering.spectral import cluster, matrix_from_triangle
from bflnode.consensus.state.tables import all_tasks
from bflnode.consensus.state.task_tables import VALUATIONS
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.node.keys.sealing import seal
from bflnode.node.workers.aggregation.coalitions import coalitions_job, round_files
from bflnode.node.workers.aggregation.job_planning import AggregationFiles, aggregate_job
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import CoalitionsResult, Job, Result
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.ended import QUICK_TERMS

from .learning_chain import CLUSTERS, LearningChain, probe_samples

KEY = Hash(bytes(range(32)))


class ValuedChain(LearningChain):
    """A `LearningChain` whose task is a contract, paid by worth."""

    def _make_genesis(self, **settings: Any) -> Genesis:
        genesis = super()._make_genesis(**settings)
        samples = probe_samples((0, 1) * 20)
        sealed = self.blobs.put(seal(serialize_samples(samples.inputs, samples.labels), KEY))
        (task,) = genesis.tasks
        specification = replace(task.specification, validation_set=sealed)
        terms = replace(QUICK_TERMS, seal=seal_of(KEY), screen=Screen.OFF)  # its aggregator takes every model
        return replace(
            genesis, tasks=(replace(task, specification=specification, terms=terms),), edition=LATEST_EDITION
        )

    def _aggregate(self, learning: LearningRound) -> AggregateBody:
        """The clusters' outputs, and the common model that contracts have besides."""
        body = super()._aggregate(learning)
        included = [learning.clients[position] for position in learning.included]
        labels = cluster(matrix_from_triangle(body.triangle, len(included)), CLUSTERS)
        with tempfile.TemporaryDirectory() as folder:
            outputs = tuple(str(Path(folder) / str(number)) for number in range(len(body.outputs) + 1))
            models = tuple(str(self.blobs.path(client.revealed.model)) for client in included if client.revealed)
            files = AggregationFiles(models, (), outputs)
            run(aggregate_job(self._specification, included, body.triangle, labels, files))
            common = self.blobs.put(Path(outputs[-1]).read_bytes())
        return replace(body, outputs=(*body.outputs, common))

    def value(self, wrong: int | None = None) -> None:
        """The blocks in which the contract's models are valued; the loss with this number is off by 100 micro-nats."""
        task = all_tasks(self._tree)[0]
        self.append_block([(self._accounts[0], TaskUnseal(task.id, KEY))])
        losses = list(unpacked(self.losses()))
        if wrong is not None:
            losses[wrong] += 100
        valuation = VALUATIONS.get(self._tree, task.id)
        assert valuation is not None
        block = self.append_block([(valuation.centres[0], TaskValue(task.id, packed(losses)))])
        judgement = TaskJudge(task.id, block.transactions[0].id, is_good=True)
        self.append_block([(account, judgement) for account in self._accounts])

    def losses(self) -> bytes:
        """The right losses."""
        rounds = valued_rounds(self._tree, all_tasks(self._tree)[0])
        with tempfile.TemporaryDirectory() as folder:
            data = Path(folder) / "samples"
            samples = probe_samples((0, 1) * 20)
            data.write_bytes(serialize_samples(samples.inputs, samples.labels))
            return losses_of(self._specification, rounds, data, self.blobs, all_tasks(self._tree)[0].terms)


def losses_of(
    specification: TaskSpecification,
    rounds: tuple[SettledRound, ...],
    data: Path,
    blobs: BlobStore,
    terms: Terms | None,
) -> bytes:
    """All losses that a task is valued by, of opened samples."""
    losses = b""
    while not is_complete(players(rounds), losses):
        found: list[int] = []
        for _, wanted in groupby(coalitions(players(rounds), losses), lambda one: one.round):
            chosen = tuple(wanted)
            files = {blob: str(blobs.path(blob)) for blob in round_files(rounds, chosen[0].round)}
            result = run(coalitions_job(specification, rounds, chosen, files, data, time_s=inf, terms=terms))
            assert isinstance(result, CoalitionsResult)
            found += result.losses
        losses = packed(found)
    return losses


def run(job: Job) -> Result:
    """Do a trainer's job here."""
    return run_job(job, lambda _fraction, _note: None, threads=1)
