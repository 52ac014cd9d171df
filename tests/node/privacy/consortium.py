"""Sites with real homes, gates and engines that run exact analyses. The test plays the chain, round by round."""

import csv
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path

from bflnode.consensus.chain.sum_terms import LATEST_VERSION, Method, SumTerms
from bflnode.consensus.chain.task import Participant, TaskStatus
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.report import findings
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.data.samples import load_shard
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.loaders.options import split_off_tests
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.loading import TableOptions, read_site
from bflnode.node.config.home import Home, write_seed
from bflnode.node.owner.enrolment import Consent, approve, register
from bflnode.node.owner.importing import store_dataset
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.differencing import with_overlaps
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval, Event
from bflnode.node.workers.aggregation.sum_planning import sum_task
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import ORDER, TERMS


@dataclass
class Task:
    """The chain's record of a task. `objections` are the sites' local reasons."""

    view: TaskView
    analysis: object
    participants: dict = field(default_factory=dict)
    state: bytes = b""
    objections: list = field(default_factory=list)

    @property
    def outcomes(self):
        """For each analysis, "finished" or its failure."""
        found = findings(self.analysis, self.state)
        return [one["failure"] or one["status"] for one in found["analyses"] or [found]]


class Site:
    """One home; `rows` are the dictionaries of its export."""

    def __init__(self, chain, number, folder, rows):
        self.chain, self.account, self.home, self.rows = chain, bytes([number + 1]) * 32, Home(folder), rows
        self.home.data_key_file.parent.mkdir(parents=True)
        write_seed(self.home.data_key_file, self.account)
        self.gate = Gate(DatasetStore(self.home))

    def add(self, schema, name="trial", *, rows=None, unit=""):
        rows, path = self.rows if rows is None else rows, self.home.root / "export.csv"
        with path.open("w", newline="") as file:
            writer = csv.DictWriter(file, list(rows[0]))
            writer.writeheader()
            writer.writerows(rows)
        read = read_site(path, TableOptions(schema=schema, unit=unit))
        data = encoded(read.table, schema, read.answers)
        about = {"schema": schema.to_bytes(), "unit": read.table.unit, "dropped": read.table.rows - len(data)}
        store_dataset(self.gate.store, GateContext(), name, replace(split_off_tests(data), **about))

    def lose_privacy_records(self):
        shutil.rmtree(self.home.privacy_ledger.parent)
        self.gate = Gate(DatasetStore(self.home))

    def view(self, task):
        participant = task.participants.get(self.account)
        members = tuple(task.participants) if task.view.is_open else ()
        return replace(task.view, participant=participant, members=members, cohort=task.view.pinned * bool(participant))

    def context(self):
        return GateContext(tasks=tuple(map(self.view, self.chain.tasks)))

    def join(self, task, name="trial", consent=Consent.EXACT, named=()):
        approve(self.gate, self.context(), self.view(task), name, consent, named=named)
        body = register(self.gate, self.context(), self.view(task), name, Approval.MANUAL)
        record = Participant(self.account, body.samples, body.histogram, body.data_commitment, NO_BLOB, 0, False, 0)
        task.participants[self.account] = record

    def vector(self, task):
        """As the client's duties compute and release it."""
        context, view, store = self.context(), self.view(task), self.gate.store
        entry, rules = self.gate.plan_model(context, view, view.round).entry, SiteRules(secret=self.account)
        rules = [with_overlaps(rules, store, context, view, entry=entry, state=task.state)] * (view.sums.version > 1)
        start, shard = RoundStart(view.round, {}, task.state), load_shard(store.view(entry.dataset, view.terms))
        statistic = analysis_engine(task.analysis).statistic(start, shard, *rules)
        task.objections += statistic.objections
        cohort = tuple(map(account_text, task.participants))
        self.gate.release(context, view, replace(entry, event=Event.MASKED, cohort=cohort, blob=f"{view.round:02x}"))
        return encode(statistic.values).tobytes()


class Consortium:
    """The sites of a table, which are the values of its column `site`."""

    def __init__(self, folder, rows, schema, unit=""):
        self.schema, self.tasks = schema, []
        names = sorted({row["site"] for row in rows})
        own = ([row for row in rows if row["site"] == name] for name in names)
        self.sites = [Site(self, at, folder / f"site{at}", one) for at, one in enumerate(own)]
        self.add(schema, unit=unit)

    def add(self, schema, name="trial", **options):
        for site in self.sites:
            site.add(schema, name, **options)

    def publish(self, *analyses, schema=None, version=LATEST_VERSION):
        """A task with a plan, or with only the name of an analysis."""
        schema, has_plan = schema or self.schema, not isinstance(analyses[0], str)
        files = [schema.to_bytes(), *([build_plan(analyses, schema).to_bytes()] if has_plan else [])]
        for site in self.sites:
            blobs = BlobStore(site.home.blobs)
            ids = [blobs.put(data) for data in files]
        method = Method[(analyses[0]["analysis"] if has_plan else analyses[0]).upper()]
        sums = SumTerms(method, 1, is_masked=True, version=version, plan=ids[1] if has_plan else NO_BLOB)
        terms, number = replace(TERMS, schema=ids[0], sums=sums), len(self.tasks)
        classes = len(schema.class_names)
        shape = {"architecture": f"linear/1x1x{schema.features}/{classes}", "classes": classes, "rounds": 25}
        specification = replace(ORDER, name=f"task {number}", clients_max=len(self.sites), **shape)
        view = TaskView(number.to_bytes(2) * 16, specification, terms, status=TaskStatus.RUNNING)
        self.tasks.append(Task(view, sum_task(specification, terms, blobs.get)))
        return self.tasks[-1]

    def start(self, *analyses, name="trial", overriding=(), named=(), **options):
        task = self.publish(*analyses, **options)
        for at, site in enumerate(self.sites):
            site.join(task, name, Consent.DIFFERENCING if at in overriding else Consent.EXACT, named)
        return task

    def play(self, task, rounds=100):
        """Play until the task or this round has ended."""
        while task.view.is_open and task.view.round <= rounds:
            self.settle(task, [site.vector(task) for site in self.sites])
        return task

    def settle(self, task, vectors):
        engine, view = analysis_engine(task.analysis), replace(task.view, pinned=tuple(task.participants))
        result = engine.advance(RoundStart(view.round, {}, task.state), total(vectors, engine.length))
        done = replace(view, is_open=False, status=TaskStatus.DONE)
        task.state, task.view = result.state, done if result.is_final else replace(view, round=view.round + 1)

    def cancel(self, task):
        task.view = replace(task.view, is_open=False, status=TaskStatus.CANCELLED, round=task.view.round - 1)

    def run(self, *analyses, **options):
        """The outcomes of a task that all sites approve."""
        return self.play(self.start(*analyses, **options)).outcomes


def colon_rows():
    """The colon cancer trial, at three sites."""
    with (Path(__file__).parents[2] / "data" / "clinical" / "colon.csv").open(newline="") as file:
        return [row | {"site": int(row["id"]) % 3} for row in csv.DictReader(file)]
