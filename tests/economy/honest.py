"""Honest clients with skewed data and of mixed speed, over many learning rounds: `python -m tests.economy.honest`.

One requester orders one model after the other. Ledger, duties, training, aggregation and valuing are the real ones;
blocks are made without a network, and in virtual time, so that a client may take minutes.
"""

import argparse
import json
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import numpy as np

from bflnode.consensus.chain.genesis import default_parameters
from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.task import Exclusion, Phase, TaskStatus
from bflnode.consensus.chain.transaction import (
    AggregateBody,
    Reveal,
    Slot,
    TaskRegister,
    TaskUnseal,
    TaskValue,
    Transaction,
)
from bflnode.consensus.codec.types import TOKEN, BlobId, Hash
from bflnode.consensus.economy.reputation import POINT, is_barred, reputation_score
from bflnode.consensus.economy.shapley_phases import valued_rounds
from bflnode.consensus.rounds import duties as owed
from bflnode.consensus.rounds.clustering.spectral import cluster, matrix_from_triangle
from bflnode.consensus.rounds.duties import Duty, last_part
from bflnode.consensus.state.workspace import EventKind
from bflnode.fl.data.partition import Spread, dirichlet, hold_out, shards_of
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.loaders import datasets
from bflnode.fl.train.momentum import share_of_last_round
from bflnode.fl.train.settings import SiteTraining
from bflnode.node.ingest.datasets import data_commitment, summary
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.tasks.publish import Draft, build_draft
from bflnode.node.tasks.task_file import TaskFile
from bflnode.node.workers.aggregation.job_planning import AggregationFiles, aggregate_job
from bflnode.node.workers.jobs import LookAhead, MatrixResult, TrainJob, UpdateMatrixJob
from bflnode.storage.blob_store import BlobStore
from tests.consensus.harness import Harness
from tests.consensus.setups import Setup
from tests.node.valued_chain import losses_of, run

SECONDS = (5, 5, 8, 12, 20, 40, 60, 100)
"""How long each client trains, give or take a third; one is twenty times slower than another."""

ALPHA = 0.3
"""Concentration of the labels: most clients lack some classes."""

REQUESTER = 0

STEP_MS, SOON_MS = 5_000, 500
"""Between blocks, while clients train and else."""


class Learning(Harness):
    """A network whose clients learn digits."""

    def __init__(self, folder: Path, seed: int) -> None:
        stakes = (10 * TOKEN,) * len(SECONDS)
        setup = Setup(
            actors=len(SECONDS),
            stakes=stakes,
            balance=1_000 * TOKEN,
            specifications=(),
            parameters=default_parameters(),
        )
        super().__init__(setup)
        self.chance = np.random.default_rng(seed)
        self.folder = folder
        self.blobs = BlobStore(folder / "blobs")
        self.sent: dict[tuple[int, Slot], BlobId] = {}
        whole = datasets.load("digits", None, datasets.LoadOptions(seed=seed))
        held = hold_out(whole, probe=10, validation=200, global_test=10, seed=seed)
        shards = shards_of(held.rest, dirichlet(held.rest, ALPHA, Spread(clients=len(SECONDS), seed=seed)))
        self.shards = [folder / f"shard{actor}.npz" for actor in range(len(shards))]
        for path, shard in zip(self.shards, shards, strict=True):
            save_shard(path, shard)
        save_shard(folder / "validation.npz", Shard(held.validation, held.validation))
        self.ordered: Draft

    def order(self, number: int, rounds: int) -> None:
        """Have the requester publish a task."""
        wanted = TaskFile(
            name=f"digits {number}",
            architecture="mlp",
            rounds=rounds,
            reward=0.1,
            participants=len(SECONDS),
            clusters=2,
            pay="shapley",
            validation="validation.npz",
            seed=number,
        )
        self.ordered = build_draft(wanted, self.folder)
        for content in self.ordered.files:
            self.blobs.put(content)
        order = self.sign(REQUESTER, self.ordered.body, nonce=self.nonce(REQUESTER))
        self.block(order)
        self.task_id = Hash(order.id)

    def learn(self) -> None:
        """Let everybody do what it owes until the task has ended."""
        everybody = range(len(SECONDS))
        while self.task.status not in (TaskStatus.DONE, TaskStatus.CANCELLED):
            if self.phase is not Phase.COMMIT:
                self._act(everybody, SOON_MS)
                continue
            seconds = np.array(SECONDS) * self.chance.uniform(2 / 3, 4 / 3, len(SECONDS))
            while self.phase is Phase.COMMIT:
                trained_s = (self.now_ms + STEP_MS - self.round.opened_header_ms) / 1000
                self._act([actor for actor in everybody if seconds[actor] <= trained_s], STEP_MS)

    def _act(self, actors: Iterable[int], after_ms: int) -> None:
        """Make a block of what these actors owe, where others didn't make it superfluous."""
        self.offer(*(self.answer(actor, duty) for actor in actors for duty in self.duties(actor)), after_ms=after_ms)

    def answer(self, actor: int, duty: Duty) -> Transaction:
        """As the node's `duty_work` and `valuing` do; committee members believe what their like have computed."""
        match duty:
            case owed.Register():
                shard = self.shards[actor]
                counts = summary(shard).histogram
                body = TaskRegister(duty.task, sum(counts), counts, data_commitment(shard, Hash(bytes(32))))
                return self.sign(actor, body, nonce=self.nonce(actor))
            case owed.Train():
                if (actor, duty.slot) not in self.sent:
                    self.sent[actor, duty.slot] = self._train(actor, duty)
                return self.commit(actor, self.sent[actor, duty.slot], duty.slot)
            case owed.RevealModel():
                model = self.sent[actor, duty.slot]
                return self.sign(actor, Reveal(duty.slot, model, self.blobs.size(model), self.salt(actor, duty.slot)))
            case owed.Aggregate():
                return self.sign(actor, self._aggregate(duty))
            case owed.UnsealData():
                assert self.ordered.key is not None
                return self.sign(actor, TaskUnseal(duty.task, self.ordered.key))
            case owed.ValueModels():
                return self.sign(actor, TaskValue(duty.task, self._losses(duty)))
        return super().answer(actor, duty)

    def _train(self, actor: int, duty: owed.Train) -> BlobId:
        specification, output = duty.specification, self.folder / "trained"
        part = last_part(self.tree, self.task, self.account(actor))
        share = share_of_last_round(specification.momentum_permille / PERMILLE, duty.slot.number)
        job = TrainJob(
            specification.architecture,
            self._path(duty.base),
            str(self.shards[actor]),
            str(output),
            epochs=specification.epochs,
            batch_size=specification.batch_size,
            learning_rate=specification.learning_rate_micro / 10**6,
            seed=int(self.chance.integers(2**31)),
            training=SiteTraining(has_prior=True),
            ahead=None if part is None else LookAhead(self._path(part.base), share),
            class_counts=(0,) * specification.classes,
        )
        run(job)
        return self.blobs.put_file(output, move=True)

    def _aggregate(self, duty: owed.Aggregate) -> AggregateBody:
        specification = duty.specification
        models = tuple(self._path(offered.model) for offered in duty.models)
        bases = tuple(self._path(offered.base) for offered in duty.models)
        found = run(UpdateMatrixJob(specification.architecture, models, bases))
        assert isinstance(found, MatrixResult)
        labels = cluster(matrix_from_triangle(found.triangle, len(models)), specification.clusters)
        outputs = [self.folder / f"output{label}" for label in range(max(labels) + 2)]
        files = AggregationFiles(models, bases, tuple(map(str, outputs)))
        run(aggregate_job(specification, duty.models, found.triangle, labels, files))
        published = tuple(self.blobs.put_file(path, move=True) for path in outputs)
        return AggregateBody(duty.slot, found.triangle, published, opening=None)

    def _losses(self, duty: owed.ValueModels) -> bytes:
        specification, rounds = duty.specification, valued_rounds(self.tree, self.task)
        data = self.folder / "opened"
        sealed = self.blobs.get(specification.validation_set)
        data.write_bytes(open_sealed(sealed, duty.key))
        return losses_of(specification, rounds, data, self.blobs, duty.terms)

    def _path(self, blob: BlobId) -> str:
        return str(self.blobs.path(blob))


@dataclass(frozen=True, slots=True)
class Record:
    """What a task has done to honest clients; where it says something of each, in the order of `SECONDS`.

    Attributes:
        status: of the task.
        rounds: learning rounds that were settled.
        missed: in how many of them each client's model didn't count.
        left: how often somebody left or was put out, in this task and those before.
        barred: how many can't register for the requester's next task.
        standings: in the requester's book, in points.
    """

    status: str
    rounds: int
    missed: tuple[int, ...]
    left: int
    barred: int
    standings: tuple[float, ...]


def play(folder: Path, *, tasks: int, rounds: int, seed: int) -> Iterator[Record]:
    """Learn one task after the other."""
    network = Learning(folder, seed)
    accounts, requester = [key.account for key in network.keys], network.account(REQUESTER)
    for number in range(1, tasks + 1):
        network.order(number, rounds)
        network.learn()
        settled = [network.settled(round_) for round_ in range(1, network.task.round + 1)]
        clients = [client for found in settled for client in found.clients]
        missed = Counter(client.account for client in clients if client.exclusion is not Exclusion.NONE)
        yield Record(
            status=network.task.status.name.lower(),
            rounds=len(settled),
            missed=tuple(missed[account] for account in accounts),
            left=sum(event.kind is EventKind.CLIENT_LEFT for event in network.events),
            barred=sum(is_barred(network.tree, requester, account) for account in accounts),
            standings=tuple(reputation_score(network.tree, requester, account) / POINT for account in accounts),
        )


def main() -> int:
    """Let everybody learn honestly, and say who was left out, barred or gone."""
    parser = argparse.ArgumentParser(prog="python -m tests.economy.honest", description=__doc__)
    parser.add_argument("--tasks", type=int, default=5, help="one after the other (default 5)")
    parser.add_argument("--rounds", type=int, default=100, help="learning rounds of each (default 100)")
    parser.add_argument("--seed", type=int, default=1, help="of data and speed (default 1)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bflhonest-") as folder:
        for record in play(Path(folder), tasks=arguments.tasks, rounds=arguments.rounds, seed=arguments.seed):
            print(json.dumps(asdict(record)), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
