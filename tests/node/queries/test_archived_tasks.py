"""Queries, proofs, audits and privacy accounting give the same answers after a task has left the state."""

import os
import re
from dataclasses import replace

import plyvel
import pytest

from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.codec.types import BlockId
from bflnode.consensus.lightclient.proof_file import ArchivedClaim, ResultClaim, check_proof, decode_proof, encode_proof
from bflnode.consensus.lightclient.verifier import Clock, Trust
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.consensus.state.archive import SUMMARIES, archived_tasks, task_entries
from bflnode.consensus.state.tables import SETTLED, all_tasks, settled_key
from bflnode.node.api.errors import InspectionError
from bflnode.node.audit.payouts import audit_payouts
from bflnode.node.audit.verify import verify_chain
from bflnode.node.journal import Journal
from bflnode.node.models.pruning import Pruner
from bflnode.node.privacy.context import ContextReader
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.node.queries.dispatch import INSPECTIONS
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from bflnode.storage.snapshot_store import SnapshotStore
from bflnode.storage.task_archives import ARCHIVED, MissingArchiveError
from tests.consensus.deciding import replace_key
from tests.consensus.economy.contract_harness import REQUESTER, network
from tests.consensus.harness import blob
from tests.consensus.old_tasks import archive_all, begin, masked_round, push_out, upgrade, with_history
from tests.consensus.rounds import test_model_selection as selection
from tests.consensus.rounds import test_sums as sums
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import home_of, home_with, store_chain

OLD = range(1, 7)


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    """A chain of edition 4: `before` its upgrade, `after` archiving, and `synced` from a snapshot of that."""
    folder, harness = tmp_path_factory.mktemp("archived"), with_history(edition=4)
    replace_key(harness, 2)
    push_out(harness)
    store_chain(harness, folder / "before")
    upgrade(harness)
    archive_all(harness)
    store_chain(harness, folder / "after")
    start = (harness.genesis, harness.header, harness.last_commit, harness.tree.entries())
    with (
        ChainStore.open(folder / "before") as before,
        ChainStore.open(folder / "after") as after,
        ChainStore.create_from_snapshot(folder / "synced", *start) as synced,
    ):
        blobs, journal = BlobStore(folder / "blobs"), Journal(folder / "rounds")
        stores = (before, after, synced)
        yield (
            harness,
            *(ChainQueries(Sources(one, one.load_state(), blobs, journal, harness.account(0))) for one in stores),
        )


def answer(inspector, method, **parameters):
    try:
        return INSPECTIONS[method](inspector, **parameters)
    except InspectionError as error:
        return str(error)


def proven(harness, inspector, change=lambda data: data, **parameters):
    data = change(bytes.fromhex(INSPECTIONS["proof"](inspector, **parameters)["proof"]))
    trust, clock = Trust(0, BlockId(harness.chain_id)), Clock(harness.now_ms, trusting_period_ms=10**9)
    return check_proof(decode_proof(data), trust, clock).proven


@pytest.mark.parametrize("number", OLD)
def test_task_reads_as_before(chain, number):
    harness, before, after, _ = chain
    task, client = {"task": str(number)}, harness.account(1).hex()
    assert before.resolve_task(str(number)).id in archived_tasks(after.sources.state)

    questions = [("task", {"reference": str(number)}), ("reward", {"client": client, "number": "1", **task})]
    questions += [(method, task) for method in ("result", "rounds", "round", "clusters", "rewards", "models", "model")]
    questions.append(("statement", task))
    for method, parameters in questions:
        assert answer(after, method, **parameters) == answer(before, method, **parameters)
    assert isinstance(answer(after, "result", **task), dict)


def test_accounts_and_reputation_read_as_before(chain):
    harness, before, after, _ = chain
    requester = {"requester": harness.account(REQUESTER).hex()}
    for key in harness.keys:
        account = key.account.hex()
        for method, parameters in (
            ("account", {"reference": account}),
            ("reputation", requester),
            ("reputation_history", {"account": account, **requester}),
            ("publishing", {"architecture": "linear/1x1x2/2"}),
        ):
            assert answer(after, method, **parameters) == answer(before, method, **parameters)
    assert after.status()["settled_rounds"] == before.status()["settled_rounds"] > 10


def test_privacy_context_needs_no_archive(chain):
    harness, before, _, synced = chain
    charged = []
    for key in harness.keys:
        old, new = (ContextReader(harness.genesis, key.account).read(one.sources.state) for one in (before, synced))
        for whole, summarised in zip(old.tasks[1:7], new.tasks[1:7], strict=True):
            unused = {"histogram": (), "base": NO_BLOB, "misses": 0, "reputation": 0, "pace_ms": 0}
            assert summarised == replace(whole, participant=whole.participant and replace(whole.participant, **unused))
        charged.append([(view.revealed, len(view.cohort)) for view in new.tasks[3:7]])
        privacy = [one.account(key.account.hex())["privacy"] for one in (before, synced)]
        assert privacy[0] == privacy[1]

    assert charged[0] == [((1, 2, 3), 0), ((1, 2), 0), ((1,), 3), ((), 3)]
    assert charged[3] == [((2, 3), 0), ((), 0), ((2,), 3), ((), 0)]
    assert charged[4] == charged[2] == [((1, 2, 3), 0), ((1, 2), 0), ((1, 2), 4), ((), 3)]


def test_old_result_and_model_are_still_proven(chain):
    harness, before, after, _ = chain
    for question in ({"kind": "result"}, {"kind": "model", "reference": harness.account(1).hex(), "number": "1"}):
        assert proven(harness, after, task="2", **question) == proven(harness, before, task="2", **question)


def test_proof_of_an_archived_round_cannot_be_altered(chain):
    harness, _, after, _ = chain

    def reason(alter):
        def change(data):
            body = decode_proof(data)
            return encode_proof(body.chain, alter(ArchivedClaim.from_bytes(body.claim, max_bytes=len(data))))

        with pytest.raises(Rejection) as caught:
            proven(harness, after, change, kind="result", task="1")
        return caught.value.reason

    def inner(claim):
        return ResultClaim.from_bytes(claim.claim, max_bytes=len(claim.claim))

    first = after.sources.history.get(SETTLED.prefix + settled_key(after.resolve_task("1").id, 1))
    assert reason(lambda claim: replace(claim, settled=replace(claim.settled, value=first))) is Reason.WRONG_ROOT
    assert reason(lambda claim: ArchivedClaim.of(replace(inner(claim), number=1), claim.settled)) is Reason.MALFORMED
    assert reason(inner) in (Reason.MALFORMED, Reason.WRONG_ROOT)


@pytest.mark.slow
def test_audits_find_the_same_payouts_and_rounds(chain):
    _, before, after, _ = chain
    old, new = (audit_payouts(one.sources.store) for one in (before, after))
    assert (new.verification.fault, new.payouts, new.tasks) == (None, old.payouts, old.tasks)

    old, new = (verify_chain(one.sources.store, one.sources.blobs, reexecute=True) for one in (before, after))
    assert (new.fault, new.reexecution) == (None, old.reexecution)


@pytest.mark.slow
def test_audits_after_state_sync_check_each_task_or_name_it(chain, tmp_path):
    harness, _, after, _ = chain
    home, whole = from_snapshot(tmp_path / "home", harness), audit_payouts(after.sources.store).to_json()
    SnapshotStore(home.snapshots).create(harness.header, harness.last_commit, harness.tree.entries())
    old, history = all_tasks(harness.tree)[1:7], after.sources.store.history(harness.tree)

    def receive(tasks):
        with ChainStore.open(home.chain) as store:
            for task in tasks:
                entries = list(task_entries(history, task.id))
                assert store.archives.add(task.id, SUMMARIES.get(harness.tree, task.id), entries)

    receive(old[1:])
    partial = run("reward", "audit", "--home", home.root)
    assert partial.exit_code == 1
    assert re.findall(r"task (\w{8})\S*: not checked", partial.stdout) == [old[0].id.hex()[:8]]
    assert f"{whole['payouts'] - old[0].specification.rounds} payouts" in partial.stdout
    assert "all payouts are correct" not in partial.stdout

    receive(old[:1])
    found = read("reward", "audit", "--home", home.root)
    assert (found["payouts"], found["tasks"], found["unchecked"]) == (whole["payouts"], whole["tasks"], [])

    settled = [{"task": task.id.hex(), "rounds": len(list(SETTLED.scan(history, task.id)))} for task in old]
    assert read("chain", "verify", "--reexecute", "--home", home.root)["skipped"] == settled
    assert run("chain", "verify", "--reexecute", "--home", home.root).stdout.count("not recomputed") == len(old)


@pytest.mark.slow
def test_audit_of_a_pruned_node_checks_tasks_archived_before_its_first_block(chain, tmp_path):
    harness, _, after, _ = chain
    store_chain(harness, tmp_path / "chain")
    with ChainStore.open(tmp_path / "chain") as store:
        store.prune_blocks(harness.height)
        found = audit_payouts(store, start=store.load_state())
    assert (found.verification.base, found.verification.fault) == (harness.height, None)
    assert (found.payouts, found.unchecked) == (audit_payouts(after.sources.store).payouts, ())


@pytest.mark.slow
def test_verification_finds_a_lost_archived_record(chain, tmp_path):
    harness = chain[0]
    store_chain(harness, tmp_path / "chain")
    database = plyvel.DB(str(tmp_path / "chain"))
    database.delete(ARCHIVED + SETTLED.prefix + settled_key(all_tasks(harness.tree)[1].id, 1))
    database.close()

    with ChainStore.open(tmp_path / "chain") as store:
        assert "do not have the root" in verify_chain(store, None, reexecute=False).fault.got


def test_node_without_an_archive_says_so_and_answers_the_rest(chain):
    _, _, after, synced = chain
    for method, parameters in (("task", {"reference": "1"}), ("result", {"task": "1"}), ("rounds", {"task": "1"})):
        with pytest.raises(MissingArchiveError, match="archived before the snapshot"):
            answer(synced, method, **parameters)

    assert synced.tasks() == after.tasks()
    assert synced.publishing("linear/1x1x2/2") == after.publishing("linear/1x1x2/2")
    assert (synced.status()["missing_archives"], after.status()["missing_archives"]) == (6, 0)


def from_snapshot(root, harness, actor=0):
    home = home_with(root, harness.genesis, harness.keys[actor])
    start = (harness.header, harness.last_commit, harness.tree.entries())
    ChainStore.create_from_snapshot(home.chain, harness.genesis, *start).close()
    return home


def test_best_round_and_dashboard_pages_of_an_archived_task(tmp_path):
    harness = selection.selecting(rounds=2, architecture="linear/1x1x2/2")
    selection.play_values(harness, 0.8, 0.7)
    before = read("task", "show", 1, "--home", home_of(tmp_path / "before", harness).root)
    push_out(harness)
    archive_all(harness)
    home, pages = home_of(tmp_path / "after", harness), ("/", "/me", "/tasks", f"/tasks/{harness.task_id.hex()}")

    assert read("task", "show", 1, "--home", home.root)["selection"] == before["selection"] is not None
    with visitor(home) as browser:
        assert [browser.get(page).status_code for page in pages] == [200] * 4
    with visitor(from_snapshot(tmp_path / "synced", harness)) as browser:
        assert [browser.get(page).status_code for page in pages] == [200, 200, 200, 404]
        assert "no peer has sent its records" in browser.get(pages[-1]).text


def test_pruning_keeps_the_result_of_an_archived_task_also_without_its_archive(tmp_path):
    harness, blobs = network(), BlobStore(tmp_path / "blobs")
    models = [blobs.put(bytes([number])) for number in range(4)]
    for outputs in (models[:2], models[2:]):  # the second task is served, and keeps all its rounds
        begin(harness, sums.terms(), sums.ALL, **sums.SHAPE | {"rounds": 2})
        for model in outputs:
            os.utime(blobs.path(model), (harness.now_ms // 1000,) * 2)
            masked_round(harness, outputs=sum_outputs(model, blob("state")))
    push_out(harness)
    archive_all(harness)

    def kept(home):
        with ChainStore.open(home.chain) as store:
            Pruner(store, blobs, Journal(home.rounds), 50, home).prune()
        return [blobs.has(model) for model in models]

    assert kept(from_snapshot(tmp_path / "synced", harness, REQUESTER)) == [True] * 4
    assert kept(home_of(tmp_path / "whole", harness, REQUESTER)) == [False, True, True, True]
