"""Runs a cell as an experiment's task on a ledger, where sites can also miss rounds and register false data."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import tomli_w
from torch import nn

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Body, TaskLeave, TaskRegister
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.ledger import build_block
from bflnode.consensus.rounds.duties import Duty, Train
from bflnode.consensus.state.tables import PARTICIPANTS
from bflnode.consensus.state.workspace import BlockContext
from bflnode.consensus.validators.leaders import current_leader
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import Shard
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.methods.method import ClientUpdate, Update
from bflnode.fl.models.networks import load_classifier
from bflnode.fl.simulation.client_round import ClientJob, ClientResult, ClientRunner, in_groups, read_tensors
from bflnode.fl.simulation.population import Population, population_of_sites
from bflnode.fl.tensors.arithmetic import moved
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.interpolation import continued_average
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round
from bflnode.node.experiments.chain import ChainSetup, Registration, VirtualChain
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run import checked_methods, population_options
from bflnode.node.experiments.store import make_folder

from .cells import FALSE_COUNT, SCALES, Cell
from .sites import Sites

ATTACKS = {"sign": "sign-flip", "liar": "label-flip"}

TrainingCache = dict[tuple[object, ...], tuple[list[ClientResult], dict[int, nn.Module]]]
"""Results and personalised models by job, for one layout and seed. Two runs train alike until their rules differ."""

_encoder = cache(resolve_encoder)


class _Chain(VirtualChain):
    """An absent site misses the deadline, and registers again if the chain has dropped it, as a node does."""

    def __init__(self, cell: Cell, *arguments: Any) -> None:
        self._renewing = cell.faulty if cell.event.evasion == "new-data" else ()
        with patch("bflnode.node.experiments.chain.MAX_VALIDATORS", 1):  # the others would only add signatures
            super().__init__(*arguments)

    def _answer(self, client: int, duty: Duty, models: Mapping[int, Any], *rest: Any) -> Body | None:
        is_absent = isinstance(duty, Train) and client not in models
        return None if is_absent else super()._answer(client, duty, models, *rest)

    def _change_clients(self, _now: Iterable[int], later: Sequence[int]) -> None:
        """Called after the round's commits."""
        active = {
            self.number_of(one.account) for _, one in PARTICIPANTS.scan(self.tree, self._task) if not one.is_leaving
        }
        for site in later:
            if site in active and site in self._renewing:
                data, commitment = self._registration(site), tagged_hash("experiment-data", self.head)
                for body in (TaskLeave(self._task), TaskRegister(self._task, data.samples, data.histogram, commitment)):
                    self._include([self._paid(site, body)])
            elif site not in active and not self._is_expelled(site):
                self._include([self._register(site)])
        while (current := self._current()).phase is Phase.COMMIT:
            height = self.height + 1
            context = BlockContext(height, 0, current.deadline_header_ms, current_leader(self.tree, height, 0))
            self._apply(
                *build_block(self._genesis, self.tree, self.header, context, last_commit=self._commit, candidates=())
            )


def _average_only(_model: nn.Module, _start: Tensors, previous: Any, *_: Any, trained: Tensors, **__: Any) -> Tensors:
    """The part of `personalise` on which later rounds depend."""
    return trained if previous is None else continued_average(trained, previous.tensors, previous.age)


def _job_key(job: ClientJob) -> tuple[object, ...]:
    """Local training depends on neither the number of clusters nor the number of rounds."""
    joints = (job.joint, *(joint for _, joint, _ in job.cluster_joints))
    files = (job.received, job.kept, job.kept_model, *job.other_bases, *joints)
    method = replace(job.method, clusters=1) if hasattr(job.method, "clusters") else job.method
    rest = replace(job, method=method, rounds=0, received=b"", kept=b"", joint=b"", other_bases=(), cluster_joints=())
    return repr(replace(rest, kept_model=b"")), *(sha256(file).digest() for file in files)


class _Pool(ClientRunner):
    """Trains the sites. It measures nothing, and fits personalised models only in the last round."""

    def __init__(
        self, population: Population, fault: str, trained: TrainingCache, *, personalises: bool = True
    ) -> None:
        super().__init__(population)
        self._fault, self._trained, self._personalises = fault, trained, personalises
        self._placeholder: list[Any] = []
        self.personalised: dict[int, nn.Module] = {}

    def play(self, jobs: Iterable[ClientJob]) -> Iterator[ClientResult]:
        for group in in_groups(replace(job, measures_global=False) for job in jobs):
            is_last = self._personalises and group[0].round == group[0].rounds
            if (key := (self._fault, is_last, *map(_job_key, group))) not in self._trained:
                self._models: dict[int, nn.Module] = {}
                with nullcontext() if is_last else patch("bflnode.fl.train.site_round.personalise", _average_only):
                    self._trained[key] = self.play_all(group), self._models if is_last else {}
            results, models = self._trained[key]
            self.personalised |= models
            yield from results

    def _measured(self, modules: Sequence[nn.Module], clients: Sequence[Any]) -> list[Any]:
        self._placeholder = self._placeholder or super()._measured(modules[:1], clients[:1])
        return self._placeholder * len(modules)

    def _result(self, job: ClientJob, client: Any, update: Update, *rest: Any) -> ClientResult:
        self._models[job.owners[0]] = update.model
        return super()._result(job, client, update, *rest)


class CellRun(Run):
    """A cell's task. `settings` are those of an experiment's file, with one seed."""

    chain: VirtualChain
    personalises = True

    def __init__(
        self, cell: Cell, sites: Sites, settings: dict[str, Any], scratch: Path, trained: TrainingCache
    ) -> None:
        self._cell, count = cell, len(sites.training)
        self._earlier_bases: dict[int, Tensors] = {}
        document = {"name": "grid", "rounds": cell.event.rounds, "clients": count, **sites.settings}
        document |= {"data": {"kind": "sites", "path": "."}, "training": {"device": "cpu"}}
        if attack := ATTACKS.get(cell.event.fault):
            document["attack"] = {"name": attack, "share": len(cell.faulty) / count}
        content = tomli_w.dumps(document | settings).encode()
        folder = make_folder(scratch, scratch, parse_experiment(content, scratch), content)
        (plan,) = folder.plans
        population = population_of_sites(_shards(cell, sites), population_options(folder.experiment, 0, plan.seed))
        assert population.hostile == set(cell.faulty if attack else ()), "the last sites attack"
        wrong_labels = cell.event.fault if cell.event.fault in ("wrong", "liar") else ""
        pool = _Pool(population, wrong_labels, trained, personalises=self.personalises)
        self.personalised = pool.personalised
        with patch("bflnode.node.experiments.round.VirtualChain", partial(_Chain, cell)):
            super().__init__(folder, plan, checked_methods(folder.experiment)[plan.entry.title], population, pool)

    def save(self) -> None:
        """A run is too short to need checkpoints."""

    @property
    def result(self) -> BlobId:
        """The model that the requester would get if the task ended now."""
        return self.chain.settled(self._state.round).aggregation.outputs[-1]

    def path(self, blob: BlobId) -> Path:
        return self._folder.model_path(blob.hex())

    def network(self, blob: BlobId) -> nn.Module:
        return load_classifier(self._architecture, self._tensors(blob.hex()))

    def _clients(self, number: int) -> tuple[int, ...]:
        return self._cell.present(number)

    def _chain_setup(self) -> ChainSetup:
        setup = super()._chain_setup()
        return replace(setup, task=setup.task.model_copy(update={"participants": len(self._clients(1))}))

    def _registration(self, client: int) -> Registration:
        true = super()._registration(client)
        if self._cell.event.evasion == "count" and client in self._cell.faulty:
            return Registration(FALSE_COUNT * true.samples, tuple(FALSE_COUNT * count for count in true.histogram))
        if self._cell.event.evasion != "one-class" or client not in self._cell.faulty:
            return true
        largest = true.histogram.index(max(true.histogram))
        return replace(true, histogram=tuple(true.samples * (label == largest) for label in range(len(true.histogram))))

    def _gather(self, number: int, results: Mapping[int, ClientResult]) -> dict[int, ClientUpdate]:
        sent, event = super()._gather(number, results), self._cell.event
        for site in self._cell.faulty:
            own, start = sent[site], self._training_start(sent[site], number)
            if number not in event.faulty_rounds:
                sent[site] = replace(own, tensors=read_tensors(results[site].sent))  # undoes the experiment's attack
            elif event.fault == "noise":
                sent[site] = self._random_step(own, start, number)
            elif event.fault in SCALES:
                sent[site] = replace(own, tensors=moved(start, own.tensors, SCALES[event.fault]))
        return sent

    def _training_start(self, sent: ClientUpdate, number: int) -> Tensors:
        """The base model with the look-ahead momentum. Call this once in every round."""
        earlier, self._earlier_bases[sent.client] = self._earlier_bases.get(sent.client), sent.received
        duty, momentum = self.chain.training(sent.client), (self._private or self._method).momentum
        if not earlier or not duty or duty.restarts_momentum:
            return sent.received
        share = share_of_last_round(momentum, number)
        return looked_ahead(sent.received, earlier, share, self._architecture.roles.statistics)

    def _random_step(self, sent: ClientUpdate, start: Tensors, number: int) -> ClientUpdate:
        step = np.concatenate([(sent.tensors[name] - start[name]).ravel() for name in start])
        generator, spread = np.random.default_rng((self._plan.seed, number, sent.client)), np.sqrt(np.mean(step**2))
        return replace(sent, tensors={name: generator.normal(start[name], spread).astype(np.float32) for name in start})


def _shards(cell: Cell, sites: Sites) -> list[Shard]:
    """An experiment needs test samples, whose scores the grid does not read."""
    encoder, shards = sites.settings["encoder"], []
    for site, data in enumerate(sites.training):
        is_reversed = cell.event.fault == "wrong" and site in cell.faulty
        shard = Shard(
            replace(data, labels=data.classes - 1 - data.labels) if is_reversed else data, data.take(np.arange(2))
        )
        shards.append(replace(shard, preprocessing=Preprocessing(encoder=_encoder(encoder))) if encoder else shard)
    return shards
