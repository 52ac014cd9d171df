"""The checks and comparisons that validators and the audit share."""

from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.screen_records import ScreenContext, SiteContext
from bflnode.consensus.chain.specification import Similarity
from bflnode.consensus.chain.task import Aggregation
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import AggregateBody, Slot, SumOutcome
from bflnode.consensus.rounds.sums import sum_outputs
from bflnode.consensus.state.tables import SETTLED
from bflnode.fl.sums.ring import SpoiltSumError
from bflnode.node.audit.reexecution import AggregationAudit, FaultError
from bflnode.node.workers.aggregation.schemes import RoundInputs, WrongOutput, WrongSimilarity, round_scheme
from bflnode.node.workers.jobs import MatrixJob, ProbeSamples, ScreenResult, SumResult, UnsettledJob, UpdateMatrixJob
from bflnode.storage.blob_store import BlobStore
from tests.consensus.setups import SPECIFICATION
from tests.node.learning_chain import LearningChain
from tests.simulation.masking_world import World

A, B = b"\xaa" * 32, b"\xbb" * 32
MODELS = round_scheme(replace(SPECIFICATION, tolerance=10, similarity=Similarity.PROTOTYPES), None, None)


def triangle(*entries):
    return b"".join(entry.to_bytes(2, "big", signed=True) for entry in entries)


def claim(*entries, outputs=(A,)):
    return Aggregation(A, B, triangle(*entries), outputs, None, (0, 0, 0), (0,))


def test_similarities_outside_the_tolerance_are_named_row_by_row_unless_they_are_exempt():
    ours, theirs = triangle(100, -200, 300), claim(110, -211, 311)
    wrong = [WrongSimilarity(0, 2, -200, -211), WrongSimilarity(1, 2, 300, 311)]

    assert list(MODELS.wrong_similarities(ours, theirs)) == wrong
    assert list(MODELS.wrong_similarities(ours, theirs, exempt=b"\0\1\0")) == wrong[1:]


def test_exemptions_are_sought_only_for_prototypes_that_differ():
    ours, job = triangle(0, 0, 0), MatrixJob("any", (), ProbeSamples("", 1))

    assert MODELS.exemption_job(job, ours, claim(11, 0, 0)) == UnsettledJob(job, ours, 10)
    assert MODELS.exemption_job(job, ours, claim(10, 0, 0)) is None
    assert MODELS.exemption_job(UpdateMatrixJob("any", (), ()), ours, claim(11, 0, 0)) is None


def test_the_first_wrong_output_is_named():
    ours = AggregateBody(Slot(A, 1, 0), b"", (A, A), None)

    assert MODELS.wrong_output(ours, claim(outputs=(A, A))) is None
    assert MODELS.wrong_output(ours, claim(outputs=(A, B))) == WrongOutput("output of cluster 1", A.hex(), B.hex())
    assert MODELS.wrong_output(ours, claim(outputs=(A,))) == WrongOutput("number of outputs", "2", "1")


@pytest.fixture(scope="module")
def summed(tmp_path_factory):
    """A task on masked sums, its settled round, and a store with its files."""
    folder = tmp_path_factory.mktemp("summed")
    world, blobs = World(folder, 3), BlobStore(folder / "blobs")
    world.publish(epsilon=2, shape={"rounds": 1})
    trio.run(world.play)
    for content in world.public.values():
        blobs.put(content)
    [(_, settled)] = SETTLED.scan(world.chain.tree)
    return world.chain.task, settled, blobs


def test_a_vector_of_another_size_is_rejected(summed):
    task, settled, blobs = summed
    check = round_scheme(task.specification, task.terms, blobs).update_check()

    check.run(settled.clients[0].revealed.model)
    with pytest.raises(SpoiltSumError, match="it has 8 bytes instead of"):
        check.run(blobs.put(bytes(8)))


def test_a_spoilt_sum_keeps_the_model_and_the_state_and_its_outcome_is_compared(summed):
    task, settled, blobs = summed
    scheme = round_scheme(task.specification, task.terms, blobs)
    facts = {"probe_seed": A, "opening": None, "has_global_model": True}
    inputs = RoundInputs(slot=settled.slot, clients=(), updates=(), bases=(A,), state=B, **facts)

    body, staged = scheme.collect(inputs, None, SumResult(int(SumOutcome.SPOILT), has_state=False))

    assert (body.outputs, staged) == (sum_outputs(A, B), ())
    same = replace(settled.aggregation, outputs=body.outputs, outcome=SumOutcome.SPOILT)
    assert scheme.wrong_output(body, same) is None
    assert scheme.wrong_output(body, replace(same, outcome=SumOutcome.CONTINUES)).claimed.startswith("continues")


def test_the_audit_of_sums_finds_a_forged_output(summed):
    task, settled, blobs = summed
    forged = replace(settled.aggregation, outputs=sum_outputs(A, NO_BLOB))
    scheme = round_scheme(task.specification, task.terms, blobs)

    assert AggregationAudit(1, task.specification, blobs, settled, settled.aggregation, scheme).run() == ()
    with pytest.raises(FaultError, match="result of the sum"):
        AggregationAudit(1, task.specification, blobs, settled, forged, scheme).run()


def test_the_audit_of_models_finds_a_forged_output(tmp_path):
    chain = LearningChain(tmp_path)
    chain.register_all()
    chain.run_round()
    [(_, settled)], specification = SETTLED.scan(chain.store.load_state()), chain.store.genesis.tasks[0].specification
    chain.store.close()
    forged = replace(settled.aggregation, outputs=(A, *settled.aggregation.outputs[1:]))
    scheme = round_scheme(specification, None, chain.blobs)

    assert AggregationAudit(1, specification, chain.blobs, settled, settled.aggregation, scheme).run() == ()
    with pytest.raises(FaultError, match="output of cluster 0"):
        AggregationAudit(1, specification, chain.blobs, settled, forged, scheme).run()


@pytest.mark.parametrize(
    ("last_norm", "expected"), [(100, triangle(1, 2, 3, 4, 5, 6)), (10**4, triangle(1, 2, 4)), (300, None)]
)
def test_similarities_from_screening_omit_a_rejected_update_and_do_not_hold_for_a_clipped_one(last_norm, expected):
    screen = ScreenContext(tuple(SiteContext(position, 10, NO_BLOB) for position in range(4)))
    facts = {"probe_seed": A, "opening": None, "state": NO_BLOB, "has_global_model": True, "screen": screen}
    inputs = RoundInputs(slot=Slot(A, 1, 0), clients=(None,) * 4, updates=(A,) * 4, bases=(B,) * 4, **facts)
    measured = ScreenResult((100, 100, 100, last_norm), (5000,) * 4, triangle=triangle(1, 2, 3, 4, 5, 6))

    assert inputs.screened(measured).triangle == expected
