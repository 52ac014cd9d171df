"""Sites with real homes and the node's own client code, on the real ledger, without sockets or processes.

Jobs run inline. Every byte that ever enters a site's blob store counts as public. One simulated validator aggregates.
"""

import shutil
import tomllib
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from bflnode.consensus.chain.specification import Similarity
from bflnode.consensus.chain.sum_terms import LATEST_VERSION, Method, SumTerms
from bflnode.consensus.chain.terms import NO_BLOB, Election
from bflnode.consensus.chain.transaction import SumAggregate, SumOutcome, TaskRegister
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds import duties as owed
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.fl import engines
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.site_vector import parse_statistic
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.config.home import Home, write_seed
from bflnode.node.duties.client import ClientDuties
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.context import OPEN, ContextReader, GateContext
from bflnode.node.privacy.datasets.store import DatasetStore, version_of
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import Policy
from bflnode.node.workers.aggregation.sum_planning import sum_task
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import StatisticJob
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import ORDER, TERMS, accept, network, publish
from tests.node.duties.contexts import duty_context
from tests.node.privacy import sites as tables

SCHEMA = Schema.from_document(tomllib.loads(tables.SCHEMA)["schema"])
MODEL = task_model(f"linear/1x1x{SCHEMA.features}/2")
ROWS = 60
CLIENT_DUTIES = (owed.Register, owed.Train, owed.RevealModel, owed.MaskUpdate, owed.ReleaseUpdate)


@cache
def table(site, rows=ROWS):
    """A site's patients; fewer rows leave out the last ones."""
    with TemporaryDirectory() as folder:
        return load(
            "table", tables.patients(Path(folder), f"site{site}", rows), LoadOptions(table=TableOptions(schema=SCHEMA))
        )


class Site:
    """One client. It is also its own trainer and exchange.

    Attributes:
        computed: the dataset version and the plain statistic of each job, by task and round.
        refusal: why its last duty failed; empty if it did not.
    """

    def __init__(self, world, actor, folder, policy):
        self.world, self.actor, self.home = world, actor, Home(folder)
        self.account = world.chain.account(actor)
        self.computed, self.refusal, self.stale_context = {}, "", None
        self.bundles, self.announce = SimpleNamespace(offer=self.fetch), self.fetch
        self.home.data_key_file.parent.mkdir(parents=True)
        write_seed(self.home.data_key_file, bytes([actor]) * 32)
        DatasetStore(self.home).save("shard", table(actor), policy)
        self.restart()

    def restart(self):
        home, chain = self.home, self.world.chain
        self.gate, self.blobs = Gate(DatasetStore(home)), BlobStore(home.blobs)
        self.reader, self.done, self.snapshot = ContextReader(chain.genesis, self.account), set(), (None, None)
        parts = {"blobs": self.blobs, "exchange": self, "workers": self, "gate": self.gate, "context": self.context}
        self.work = ClientDuties(duty_context(home, chain, key=chain.keys[self.actor], **parts))

    def context(self):
        chain = self.world.chain
        if self.snapshot[0] != chain.height:
            self.snapshot = chain.height, replace(self.reader.read(chain.tree), limit=4.0, is_automatic=True)
        return self.stale_context or self.snapshot[1]

    @property
    def task(self):
        return self.context().task(self.world.chain.task_id.hex())

    def back_up(self):
        shutil.rmtree(self.home.root / "backup", ignore_errors=True)
        shutil.copytree(self.home.root / "data", self.home.root / "backup")

    def restore(self):
        shutil.rmtree(self.home.root / "data")
        shutil.copytree(self.home.root / "backup", self.home.root / "data")
        self.restart()

    def lose_disk(self):
        """Only the configuration survives, and the owner adds the table again."""
        shutil.rmtree(self.home.root / "data")
        store_dataset(DatasetStore(self.home), GateContext(), "shard", table(self.actor))
        self.restart()

    def withdraw_patient(self):
        store_dataset(self.gate.store, GateContext(), "shard", table(self.actor, ROWS - 1))

    def duties(self):
        """What it owes the present task, and has not done since its last start."""
        chain = self.world.chain
        duties = (one for one in chain.duties(self.actor) if isinstance(one, CLIENT_DUTIES) and one not in self.done)
        return [duty for duty in duties if getattr(duty, "slot", duty).task == chain.task_id]

    async def do(self, duty, context=None):
        """Do a duty, with an old `context` as a node that lags behind; returns its transaction, if any."""
        self.refusal, self.stale_context, work, chain = "", context, self.work, self.world.chain
        self.duty = duty
        handlers = (work.register, lambda duty: work.train(duty, None), work.reveal, work.mask, work.release)
        try:
            body = await handlers[CLIENT_DUTIES.index(type(duty))](duty)
        except CannotFulfilError as error:
            self.refusal = str(error)
            return None
        finally:
            self.stale_context = None
            for blob in set(self.blobs.list()) - self.world.public.keys():
                self.world.public[blob] = self.world.served[blob] = self.blobs.get(blob)
        if isinstance(body, TaskRegister):
            return chain.sign(self.actor, body, nonce=chain.nonce(self.actor))
        self.done.add(duty)
        if isinstance(duty, owed.MaskUpdate):
            self.world.masked[body.model] = (self, duty)
        return body and chain.sign(self.actor, body)

    async def fetch(self, blob, **_):
        if not self.blobs.has(blob):
            self.blobs.put(self.world.public[blob])

    async def run(self, job):
        result = run_job(job, lambda *_: None, 1)
        if isinstance(job, StatisticJob):
            found = version_of(Path(job.input_path)), parse_statistic(Path(job.output_path).read_bytes())
            self.computed.setdefault((self.duty.slot.task, job.round.number), []).append(found)
        return result


class World:
    """The chain and its sites.

    Attributes:
        public: all blobs by id.
        served: those that came from a site.
        masked: the site and the duty of every masked update, served or not, by id.
        totals: the sums of the present task by round.
    """

    def __init__(self, folder, sites=4, *, trusts_all=False, **policy):
        self.chain = network(actors=sites, stakes=(10,))
        self.public, self.served, self.masked, self.totals = {}, {}, {}, {}
        peers = tuple(account_text(key.account) for key in self.chain.keys) if trusts_all else ()
        self.sites = [Site(self, at, folder / f"site{at}", Policy(peers=peers, **policy)) for at in range(sites)]

    def put(self, data):
        blob = manifest_of([data]).id
        self.public[blob] = data
        return blob

    def publish(self, method=Method.NEWTON, epsilon=0, *, shape=None, sites=(), **sums):
        """Publish a task, masked unless `sums` say otherwise; `shape` changes its specification."""
        weights = parse(MODEL.network.initial_weights(0), MODEL.table)
        usual = SumTerms(method, 1, is_masked=True)
        usual = replace(usual, version=LATEST_VERSION) if usual.is_analysis else usual
        shape = {
            "architecture": MODEL.id,
            "model_bytes": MODEL.size_bytes,
            "initial_model": self.put(serialize({name: 0 * abs(tensor) for name, tensor in weights.items()})),
            "clusters": 1,
            "similarity": Similarity.UPDATES,
            "rounds": 30 if usual.is_analysis else 3,
            **(shape or {}),
        }
        terms = replace(
            TERMS, election=Election.STAKE, schema=self.put(SCHEMA.to_bytes()), epsilon_milli=1000 * epsilon
        )
        terms = replace(terms, sites=tuple(sorted(site.account for site in sites)))
        summed = replace(usual, **sums)
        task = sum_task(replace(ORDER, **shape), replace(terms, sums=summed), self.public.get)
        self.reducer, self.totals = engines.reducer_for(task), {}
        publish(self.chain, replace(terms, sums=replace(summed, update_bytes=engines.update_bytes(task))), 0, **shape)
        accept(self.chain, 0)

    @property
    def is_open(self):
        return self.chain.task.status in OPEN

    async def step(self, sites=None):
        """These sites, by default all, do their duties; then the phase ends."""
        self.advance([await site.do(duty) for site in sites or self.sites for duty in site.duties()])

    async def play(self, sites=None, rounds=1_000):
        """Step until the task or this round has ended."""
        while self.is_open and self.chain.task.round <= rounds:
            await self.step(sites)

    def advance(self, transactions):
        """Include the valid transactions and the validator's; if the phase goes on, let its deadline pass."""
        chain, before = self.chain, (self.chain.slot, self.chain.phase)
        chain.offer(*filter(None, [*transactions, *map(self._validate, chain.duties(0))]))
        if self.is_open and (chain.slot, chain.phase) == before:
            if chain.phase is None:
                chain.wait(ORDER.deadlines.registration_ms)
            else:
                chain.wait_until_due()

    def _validate(self, duty):
        match duty:
            case owed.FetchAndVote():
                return self.chain.available(0, [one.index for one in duty.models if one.model in self.public])
            case owed.Aggregate():
                number, base = duty.slot.number, parse(self.public[duty.models[0].base], MODEL.table)
                self.totals[number] = ring.total([self.public[one.model] for one in duty.models], self.reducer.length)
                start = RoundStart(number, base, self.public.get(duty.state, b""))
                result = self.reducer.advance(start, self.totals[number])
                outputs = sum_outputs(
                    self.put(serialize(result.model)), self.put(result.state) if result.state else NO_BLOB
                )
                outcome = SumOutcome.FINISHED if result.is_final else SumOutcome.CONTINUES
                return self.chain.sign(0, SumAggregate(duty.slot, b"", outputs, None, outcome))
            case owed.AttestTo():
                return self.chain.attest(0)
        return None
