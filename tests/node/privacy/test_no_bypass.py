"""No transaction or blob that derives from a dataset gets past the gate.

Real nodes run while the gate refuses one kind of output. Two inventories make a new transaction kind or a new way into
the blob store fail here until somebody has decided whether it carries data.
"""

import ast
from pathlib import Path

import pytest

import bflnode.node
from bflnode.consensus.chain.terms import task_files
from bflnode.consensus.chain.transaction import Kind
from bflnode.node.duties import runner as participant
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Event, PrivacyLedger
from bflnode.node.privacy.policy import PolicyError
from tests.node.networks import eventually
from tests.node.nodes import going, opened, settled_rounds, small_network, until_done

from .sites import founded

NEEDS = {
    Kind.TASK_REGISTER: Event.REGISTRATION,
    Kind.COMMIT: Event.MODEL,
    Kind.MASKED_COMMIT: Event.MODEL,
    Kind.CHOICE_COMMIT: Event.MODEL,
    Kind.SUM_AGGREGATE: Event.MODEL,
    Kind.SCREENED_SUM: Event.MODEL,
    Kind.REVEAL: Event.MODEL,
    Kind.REPORT_REVEAL: Event.METRIC,
    Kind.PROBE: Event.PROBE,
    Kind.AGGREGATE: Event.MODEL,
    Kind.SCREENED_AGGREGATE: Event.MODEL,
    Kind.SKETCHED_AGGREGATE: Event.MODEL,
    Kind.CHECKED_REVEAL: Event.LABEL_CHECK,
}

WITHOUT_DATA = (
    "TRANSFER ADMIT BOND UNBOND UNJAIL EVIDENCE UPGRADE TASK_LEAVE TASK_PAUSE AVAILABLE ATTEST TASK_PUBLISH "
    "TASK_ACCEPT "
    "TASK_CANCEL TASK_UNSEAL TASK_VALUE TASK_JUDGE DECIDE TASK_ABSTAIN ACCEPT_VOTE"
)

BLOB_WRITERS = {
    "through the gate": "context._release output_steps.release",
    "received from peers": "bundles._store blob_exchange._store_verified state_sync._keep",
    "aggregates of revealed models": "precomputation.store repair._recompute",
    "a result's files, from another home of the same testnet": "repair._supply",
    "task files, gated by `task_files`": "homes._make_genesis initialisation._write joining.join "
    "introducing._store network_file.kept_copy publish._keep_files testnet.prepare",
    "a draft's manifest, schema and plan, which have no records": "requester_dataset._draft_view",
    "a trial's sealed validation set, whose records are in no home or have passed the gate": (
        "validation.store_validation"
    ),
    "other objects with such a method": "peers._welcome pool.__init__ message_filter._receive_late message_filter.end "
    "following._append streams.push block_sync._ask_in_turn block_sync._use main._watch journal.__init__ "
    "journal.write",
}


def test_every_transaction_kind_is_gated_or_known_to_carry_no_data():
    assert {kind.name for kind in Kind if kind not in NEEDS} == set(WITHOUT_DATA.split())


def callers(*names):
    """The functions of the node that mention one of these attributes, or call one of these names."""
    found = set()
    for path in Path(bflnode.node.__file__).parent.rglob("*.py"):
        for top in ast.parse(path.read_text()).body:
            for function in top.body if isinstance(top, ast.ClassDef) else [top]:
                for part in ast.walk(function) if hasattr(function, "name") else ():
                    called = (
                        f"{part.func.id}()" if isinstance(part, ast.Call) and isinstance(part.func, ast.Name) else ""
                    )
                    if getattr(part, "attr", called) in names:
                        found.add(f"{path.stem}.{function.name}")
    return found


@pytest.mark.slow
def test_every_way_into_the_blob_store_is_gated_or_known_to_carry_no_data():
    assert callers("put", "put_file", "adopt", "_keep") == set(" ".join(BLOB_WRITERS.values()).split())


@pytest.mark.slow
def test_only_the_gate_makes_registrations():
    simulated = "chain._register"
    assert callers("TaskRegister()", "registration()") == {"enrolment.register", simulated}


@pytest.mark.parametrize("kind", ["private table", "images with probes"])
async def test_each_output_waits_for_its_durable_release(tmp_path, monkeypatch, kind):
    if kind == "private table":
        homes, events = founded(tmp_path, settings="rounds = 1"), [Event.REGISTRATION, Event.MODEL]
    else:
        homes = small_network(tmp_path, validators=1, similarity="prototypes", probe_mode="aggregator").homes
        events = [Event.REGISTRATION, Event.PROBE, Event.MODEL]
    closed, refused, sent, release = set(events), set(), [], Gate.release

    def gate(self, context, task, entry):
        if entry.event in closed:
            refused.add(entry.event)
            raise PolicyError("closed")
        release(self, context, task, entry)

    def on_disk():
        return PrivacyLedger(homes[0].privacy_ledger).entries()

    monkeypatch.setattr(Gate, "release", gate)
    monkeypatch.setattr(participant, "RECONSIDER_S", 0.1)
    async with opened(homes, training={"control": False}) as [node]:
        submit, [first] = node.relay.submit, node.chain.genesis.tasks
        public = {blob.hex() for blob in task_files(first.specification, first.terms).values()}

        def watched(transaction):
            sent.append((transaction, {entry.event for entry in on_disk()}))
            return submit(transaction)

        def unaccounted_blobs():
            return {blob.hex() for blob in node.blobs.list()} - public - {entry.blob for entry in on_disk()}

        monkeypatch.setattr(node.relay, "submit", watched)
        async with going([node]):
            for event in events:
                await eventually(lambda event=event: event in refused)
                assert unaccounted_blobs() == set()
                closed.remove(event)
            await until_done([node])

        assert unaccounted_blobs() <= {blob.hex() for blob in settled_rounds(node)[0].aggregation.outputs}
    assert {NEEDS[one.kind] for one, _ in sent if one.kind in NEEDS} == set(events)
    assert [one.kind for one, released in sent if one.kind in NEEDS and NEEDS[one.kind] not in released] == []
    assert {one.body.model.hex() for one, _ in sent if one.kind is Kind.REVEAL} <= {entry.blob for entry in on_disk()}
    registered = {entry.count for entry in on_disk() if entry.event is Event.REGISTRATION}
    assert {one.body.samples for one, _ in sent if one.kind is Kind.TASK_REGISTER} == registered
