"""Trains a split as an experiment's default task, on a ledger in this process, and applies its models."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import tomli_w
from torch import nn

from benchmarks.default_method import ROUNDS, Schedule, ScoredRun
from bflnode.consensus.chain.screen_records import NO_REPORT
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.rounds.screening.label_check import label_report
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import LabelledData, Shard, concatenated
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.methods.method import Update as TrainedUpdate
from bflnode.fl.models.inference import logits
from bflnode.fl.models.networks import load_classifier
from bflnode.fl.simulation.client_round import ClientJob, ClientResult, ClientRunner, in_groups
from bflnode.fl.simulation.population import Population, population_of_sites
from bflnode.fl.train.prior import with_site_rates
from bflnode.node.experiments.chain import VirtualChain
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run import checked_methods, population_options
from bflnode.node.experiments.store import make_folder

from .cases import Case, Split, training_and_test
from .nodes import Delivery, SiteDelivery, Update, model_inputs


class _Sites(ClientRunner):
    """Serves as the run's pool of workers, and keeps each site's last personalised model."""

    def __init__(self, population: Population) -> None:
        super().__init__(population)
        self.models: dict[int, nn.Module] = {}

    def play(self, jobs: Iterable[ClientJob]) -> Iterator[ClientResult]:
        for group in in_groups(jobs):
            yield from self.play_all(group)

    def _result(self, job: ClientJob, client: Any, update: TrainedUpdate, *rest: Any) -> ClientResult:
        self.models[job.owners[0]] = update.model
        return super()._result(job, client, update, *rest)


class _Run(ScoredRun):
    def result_model(self) -> nn.Module:
        return load_classifier(self._architecture, self._result)


@dataclass(frozen=True, slots=True)
class Trained:
    """A finished task. `inputs` and `updates` are as in `Delivery`, and `personalised` has each site's model."""

    architecture: str
    terms: Terms
    inputs: np.ndarray
    shards: list[Shard]
    result: nn.Module
    personalised: list[nn.Module]
    updates: list[list[Update]]

    @property
    def delivered(self) -> nn.Module:
        """The result with the class rates of all sites, as a network delivers it. `result` assumes equal rates."""
        return with_site_rates(self.result, concatenated([shard.train for shard in self.shards]), smooths_rates=True)


def train(case: Case, split: Split, seed: int, scratch: Path, settings: dict[str, Any]) -> Trained:
    """Run the task with these further settings of the experiment."""
    inputs = model_inputs(case, split.data)
    return train_shards(_shards(case, split, inputs), inputs, seed, scratch, {"encoder": case.encoder} | settings)


def train_shards(
    shards: list[Shard], inputs: np.ndarray, seed: int, scratch: Path, settings: dict[str, Any]
) -> Trained:
    """As `train`, for samples that are already encoded."""
    document = {"name": "scorecard", "rounds": ROUNDS, "evaluate_every": ROUNDS, "seeds": [seed], "task": {}}
    document |= {"clients": len(shards), "data": {"kind": "sites", "path": "."}, "training": {"device": "cpu"}}
    content = tomli_w.dumps(document | settings).encode()
    folder = make_folder(scratch, scratch, parse_experiment(content, scratch), content)
    (plan,) = folder.plans
    population = population_of_sites(shards, population_options(folder.experiment, 0, seed))
    sites = _Sites(population)
    simulation = _Run(Schedule(), folder, plan, checked_methods(folder.experiment)[plan.entry.title], population, sites)
    updates = [_updates(simulation.chain, record.number, len(shards)) for record in simulation.rounds()]
    task = folder.metadata()["architecture"], simulation.chain.task.terms
    return Trained(*task, inputs, shards, simulation.result_model(), list(sites.models.values()), updates)


def run(case: Case, split: Split, seed: int, scratch: Path, settings: dict[str, Any]) -> Delivery:
    """`train`, with every site's personalised model as its served one; `benchmarks.small_sites` measures the choice."""
    task = train(case, split, seed, scratch, settings)
    outside = task.inputs[split.outside]
    result = logits(task.delivered, outside)
    return Delivery(
        architecture=task.architecture,
        rounds=len(task.updates),
        missed_updates=sum(update.cluster is None for one in task.updates for update in one),
        inputs=task.inputs,
        result_outputs=result,
        pooled_rates_outputs=result,
        sites=[
            SiteDelivery(training_and_test(rows)[0], "personalised", logits(model, outside), result)
            for rows, model in zip(split.sites.values(), task.personalised, strict=True)
        ],
        updates=task.updates,
    )


def _shards(case: Case, split: Split, inputs: np.ndarray) -> list[Shard]:
    data = LabelledData(inputs, split.data.targets, split.data.classes)
    shards = [Shard(*map(data.take, training_and_test(rows))) for rows in split.sites.values()]
    if not case.encoder:
        return shards
    return [replace(shard, preprocessing=Preprocessing(encoder=resolve_encoder(case.encoder))) for shard in shards]


def _updates(chain: VirtualChain, number: int, sites: int) -> list[Update]:
    found = [Update(None, False)] * sites  # an expelled site is missing from the round
    for client in chain.settled(number).clients:
        cluster = client.cluster if client.cluster >= 0 else None
        found[chain.number_of(client.account)] = Update(cluster, label_report(client.revealed) != NO_REPORT)
    return found
