"""Results outlive the tasks that the chain remembers, and pruning does not read those tasks again."""

import os
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.economy.scheduling import leave_task
from bflnode.consensus.state.tables import (
    ATTENDANCE,
    MODELS,
    PARTICIPANTS,
    SETTLED,
    TASKS,
    Attendance,
    SeenModel,
    current_validators,
    model_key,
    participant_key,
    settled_key,
)
from bflnode.consensus.state.task_tables import MAX_REMEMBERED_TASKS
from bflnode.node.chain.task_result import kept_result
from bflnode.node.journal import Journal
from bflnode.node.models import pruning
from bflnode.node.models.pruning import Pruner
from bflnode.node.models.retention import DOUBT_MS
from bflnode.node.models.served_task import write_choice
from bflnode.node.sync import result_fetcher
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.ended import QUICK_TERMS, make_work, put_ended
from tests.consensus.setups import make_keys, make_setup
from tests.node.stored_homes import home_with

SIZE = 100
RESULT = {"global", "cluster", "schema"}
PERSONAL = {"update"}
EVERYTHING = RESULT | PERSONAL | {"base", "other update", "validation"}


class Site:
    """A home beside a state in which tasks end, each with files of its own."""

    def __init__(self, root):
        self.work = work = make_work(after_ms=2 * DOUBT_MS)
        ATTENDANCE.put(work.view, Attendance.of((), (), work.context.time_ms))
        self.account, self.other = (entry.account for entry in work.genesis.accounts[:2])
        key = next(key for key in make_keys(make_setup().actors) if key.account == self.account)
        self.home = home_with(root, work.genesis, key)
        self.blobs, self.files, self.tasks = BlobStore(self.home.blobs), {}, {}
        tip = SimpleNamespace(height=1)
        store = SimpleNamespace(genesis=work.genesis, tip=lambda: tip, freeze=lambda: nullcontext(work.view))
        self.pruner = Pruner(store, self.blobs, Journal(self.home.rounds), 50, self.home)

    def store(self, name):
        files = self.files[name] = {kind: self.blobs.put(f"{name} {kind}".encode().ljust(SIZE)) for kind in EVERYTHING}
        for blob in files.values():
            os.utime(self.blobs.path(blob), (self.work.genesis.time_ms / 1000,) * 2)
        return files

    def end(self, name, *, is_own=False, has_trained=False):
        view, files = self.work.view, self.store(name)
        terms = replace(QUICK_TERMS, schema=files["schema"])
        task = put_ended(self.work, [{0, 1}], terms=terms, number=len(self.tasks))
        specification = replace(task.specification, name=name, validation_set=files["validation"])
        requester = self.account if is_own else self.other
        task = self.tasks[name] = replace(
            task, status=TaskStatus.DONE, requester=requester, specification=specification
        )
        settled = SETTLED.get(view, settled_key(task.id, 1))
        clients = tuple(
            replace(client, base=files["base"], revealed=replace(client.revealed, model=files[kind]))
            for client, kind in zip(settled.clients, ("update", "other update"), strict=False)
        )
        aggregation = replace(settled.aggregation, outputs=(files["cluster"], files["global"]))
        SETTLED.put(view, settled_key(task.id, 1), replace(settled, clients=clients, aggregation=aggregation))
        for account, kind in ((self.other, "global"), (self.account, "cluster")):
            key = participant_key(task.id, account)
            PARTICIPANTS.put(view, key, replace(PARTICIPANTS.get(view, key), base=files[kind]))
        if not has_trained:
            PARTICIPANTS.delete(view, key)
        self.work.put_task(task)
        leave_task(self.work, task)

    def forget(self):
        """End as many tasks as the chain remembers; the last one is the served task."""
        for _ in range(MAX_REMEMBERED_TASKS - 1):
            task = replace(put_ended(self.work, [], number=len(self.tasks)), status=TaskStatus.CANCELLED)
            self.tasks[task.id] = task
            self.work.put_task(task)
            leave_task(self.work, task)
        self.end(f"served {len(self.tasks)}", is_own=True)

    def left(self, *names):
        return [{kind for kind, blob in self.files[name].items() if self.blobs.has(blob)} for name in names]


@pytest.fixture
def site(tmp_path):
    made = Site(tmp_path)
    made.end("own", is_own=True)
    made.end("older", has_trained=True)
    made.end("newer", has_trained=True)
    made.end("foreign")
    return made


def test_only_results_that_the_node_published_or_trained_for_outlive_the_chains_memory(site):
    site.pruner.prune()
    assert site.left("own", "older", "foreign") == [EVERYTHING] * 3
    for _ in range(2):
        site.forget()
        for _ in range(2):
            site.pruner.prune()
            assert site.left("own", "older", "foreign") == [RESULT, RESULT | PERSONAL, set()]


@pytest.mark.parametrize("has_pruned", [True, False])
def test_the_quota_takes_the_oldest_trained_result_last_and_says_so_but_never_an_own_one(site, caplog, has_pruned):
    site.forget()
    if has_pruned:
        site.pruner.prune()
    site.pruner.make_room(10**9)
    assert site.left("own", "older", "newer") == [RESULT, RESULT | PERSONAL, RESULT | PERSONAL], "it would not help"
    site.blobs.pins.add(site.files["older"]["global"])
    site.pruner.make_room(SIZE)
    assert site.left("own", "older", "newer") == [RESULT, {"global"}, RESULT | PERSONAL]
    assert "deleted the result that it trained for in task 101 ('older')" in caplog.text
    site.pruner.make_room(4 * SIZE)
    site.pruner.make_room(SIZE)
    assert site.left("own", "newer") == [RESULT, set()]
    assert [result.name for result in site.pruner.evicted] == ["older", "newer"]


def test_an_old_task_that_the_owner_serves_again_keeps_its_files(site):
    site.forget()
    site.pruner.prune()
    write_choice(site.home, site.tasks["foreign"].id.hex())
    site.store("foreign")
    site.pruner.make_room(10**9)
    assert site.left("own", "foreign") == [RESULT, EVERYTHING]
    write_choice(site.home, "")
    site.pruner.prune()
    assert site.left("own", "foreign") == [RESULT, set()]


def test_pruning_after_a_round_reads_no_more_tasks_on_a_longer_chain(site, monkeypatch):
    def reads():
        site.forget()
        site.pruner.prune()
        site.pruner.prune()
        keys, view = [], type(site.work.view)
        with monkeypatch.context() as patch:
            get, scan = view.find, view.find_all
            patch.setattr(view, "find", lambda self, key: keys.append(key) or get(self, key))
            patch.setattr(view, "find_all", lambda self, prefix: keys.append(prefix) or scan(self, prefix))
            site.pruner.prune()
        assert TASKS.prefix not in keys
        return len(keys)

    assert reads() == reads() > 0


@pytest.mark.parametrize("name", ["own", "older"])
def test_requesters_and_sites_fetch_all_models_and_the_schema_of_an_ended_task(site, name):
    result = kept_result(site.work.genesis, site.work.view, site.tasks[name], [site.account])
    assert result.shared == {site.files[name][kind] for kind in RESULT}


def test_the_quota_takes_updates_of_recently_ended_tasks_then_foreign_results_and_never_an_own_one(site):
    site.end("served", is_own=True)
    site.pruner.make_room(SIZE)
    assert sum(map(len, site.left("own", "older", "newer", "foreign"))) == 4 * len(EVERYTHING) - 1
    site.pruner.make_room(9 * SIZE)
    assert site.left("own", "newer", "foreign") == [
        RESULT | {"validation"},
        RESULT | PERSONAL | {"validation"},
        RESULT | {"validation"},
    ]
    site.pruner.make_room(10**9)
    assert site.left("own", "newer", "foreign", "served") == [RESULT, RESULT | PERSONAL, set(), EVERYTHING]
    assert not site.pruner.evicted


@pytest.mark.parametrize("keep_rounds", [0, 50])
def test_unfinished_downloads_go_with_their_round_unless_they_are_in_progress(site, keep_rounds, monkeypatch):
    def begin(content):
        manifest = manifest_of([content.encode().ljust(SIZE)])
        site.blobs.delete(manifest.id)
        return site.blobs.begin_download(manifest.id, manifest)

    site.pruner.keep_rounds = keep_rounds
    site.end("served", is_own=True)
    _, result, unknown = (begin(content).blob for content in ("foreign update", "own global", "not revealed yet"))
    running = begin("foreign other update")
    monkeypatch.setattr(pruning, "now_ms", lambda: site.work.genesis.time_ms)
    for path in (site.blobs.root / "partial").iterdir():
        os.utime(path, (site.work.genesis.time_ms / 1000,) * 2)
    site.pruner.prune()
    assert {one.id for one in site.blobs.abandoned_downloads()} == {result, unknown}
    before = site.blobs.list()
    site.pruner.make_room(SIZE)
    assert ([one.id for one in site.blobs.abandoned_downloads()], site.blobs.list()) == ([result], before)
    running.write_chunk(0, b"foreign other update".ljust(SIZE))
    running.finish()


def test_an_evaluation_round_does_not_keep_a_foreign_model_for_ever(site):
    task, model = site.tasks["foreign"], site.files["foreign"]["global"]
    MODELS.put(site.work.view, model_key(task.id, model), SeenModel(None, task.round + 1))
    site.forget()
    site.pruner.prune()
    assert site.left("foreign") == [set()]


@pytest.mark.parametrize(
    ("is_own", "validates", "received", "skipped"),
    [(0, 0, "global", {"cluster"}), (0, 0, "cluster", set()), (1, 0, "global", set()), (0, 1, "global", set())],
)
def test_a_follower_does_not_fetch_another_clusters_model(site, monkeypatch, is_own, validates, received, skipped):
    site.end("last", is_own=is_own, has_trained=True)
    view, task, files = site.work.view, site.tasks["last"], site.files["last"]
    key = participant_key(task.id, site.account)
    PARTICIPANTS.put(view, key, replace(PARTICIPANTS.get(view, key), base=files[received]))
    monkeypatch.setattr(result_fetcher, "current_validators", lambda _: [site.account] * validates)
    fetcher = result_fetcher.ResultFetcher(site.work, None, site.account)
    assert {one.blob for one in fetcher._wanted(view, task)} == {files[kind] for kind in RESULT - skipped}


@pytest.mark.parametrize(
    ("status", "is_validator", "is_wanted"),
    [
        (TaskStatus.REGISTRATION, True, True),
        (TaskStatus.REGISTRATION, False, False),
        (TaskStatus.PROPOSED, True, False),
    ],
)
def test_a_validator_fetches_the_initial_model_of_a_task_that_others_accepted(
    tmp_path, status, is_validator, is_wanted
):
    site = Site(tmp_path)
    view = site.work.view
    task = replace(put_ended(site.work, []), status=status, accepted=(site.other,))
    account = current_validators(view).validators[0].account if is_validator else bytes(32)
    fetcher = result_fetcher.ResultFetcher(SimpleNamespace(genesis=site.work.genesis), None, account)
    wanted = {one.blob for one in fetcher._wanted(view, task)}
    assert (task.specification.initial_model in wanted) == is_wanted
