"""The constants and formulas of the protocol specification are the code's."""

import re
from contextlib import nullcontext
from dataclasses import asdict, replace
from fractions import Fraction
from hashlib import sha256
from itertools import product
from math import floor, isqrt, sqrt
from types import SimpleNamespace

import msgpack
import numpy as np
import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.screen_records import SumMeasurement
from bflnode.consensus.chain.task import MAX_ATTEMPTS, Exclusion, Phase, TaskStatus
from bflnode.consensus.chain.transaction import SumOutcome, TaskCancel, TaskUnseal
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.rounds.clustering import spectral
from bflnode.consensus.rounds.screening.sum_bounds import vector_verdict
from bflnode.consensus.rounds.screening.verdicts import MEDIAN_CLIP_MULTIPLE
from bflnode.consensus.state.task_tables import Stage
from bflnode.fl.aggregate.registry import ServerOptimiser
from bflnode.fl.aggregate.server_optimiser import Step
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.gam.state import State as GamState
from bflnode.fl.sums.screening import measure
from bflnode.fl.sums.secure_fedavg import MeanOfUpdates
from bflnode.fl.train.momentum import share_of_last_round
from bflnode.node.workers.aggregation.schemes import check_vector
from tests.consensus.economy import contract_harness as contracts
from tests.consensus.economy.test_shapley_phases import ANNA, BEN, CARA, DAN, RESERVED, Chain
from tests.consensus.harness import opened
from tests.consensus.rounds import test_sums as sums
from tests.consensus.rounds.screening import test_sum_bounds as bounds
from tests.fl.sums import linear_data
from tests.fl.sums import test_screening as screen

from .screened_sums import PAGE, page_measurement
from .test_newton_page import page_sensitivity, page_share


def test_clustering_constants_are_the_codes() -> None:
    shown = re.findall(r"^\| `([A-Z_]+)` \| ([\d,]+) \|", PAGE, flags=re.MULTILINE)
    constants = {name: value for name, value in vars(spectral).items() if name.isupper() and isinstance(value, int)}
    in_prose = {"SIMILARITY_ONE", "FRACTION_ONE", "MAX_MATRIX_CLIENTS"}

    assert dict(shown) == {name: f"{value:,}" for name, value in constants.items() if name not in in_prose}


def test_mean_of_updates_written_from_the_page_gives_the_codes_bytes() -> None:
    model, random = task_model("linear/1x1x5/3", b""), np.random.default_rng(1)
    base = {spec.name: random.normal(size=spec.shape).astype(np.float32) for spec in model.table.tensors}
    flat = np.concatenate([base[name].ravel() for name in sorted(base)]).astype(np.float64)
    words = np.rint(random.normal(size=(3, len(flat))) * 2**24).astype("<i8")
    expected = (flat + 1.25 * (words.sum(axis=0) / 2**24 / 3)).astype(np.float32)

    total = ring.total([row.tobytes() + bytes(16) for row in words], len(flat))
    output = MeanOfUpdates(model, 1.25).advance(RoundStart(1, base), total).model

    assert b"".join(output[name].tobytes() for name in sorted(output)) == expected.tobytes()


def test_the_page_has_a_row_for_each_rule_of_edition_6() -> None:
    rows = PAGE.partition("| flag | rule |\n")[2].partition("\n\n")[0].splitlines()
    listed = {flag for row in rows for flag in re.findall(r"`(\w+)`", row.split("|")[1])}

    assert listed == {flag for flag, _ in asdict(rules_of(6)).items() - asdict(rules_of(5)).items()}


@pytest.mark.parametrize("name", ["momentum", "adam", "yogi", "adagrad"])
def test_the_tensors_of_a_moments_file_are_the_codes(name: str) -> None:
    rows = re.findall(r"^\| `(\w+)` \| `(F32|I64)` \| `\[(P?)\]` \| (.+)", PAGE, flags=re.MULTILINE)
    shown = [(key, kind, (18,) if size else ()) for key, kind, size, note in rows if f"absent for `{name}`" not in note]
    step = Step(ServerOptimiser(name, 1, 0.9, 0.99, 0.001), task_model("linear/1x1x5/3", b""), {}, {})

    assert shown == [(spec.name, spec.dtype.value, spec.shape) for spec in step.table.tensors]


def test_the_momentum_share_written_from_the_page_has_the_codes_bits() -> None:
    """glibc's `pow` first rounds a square differently in round 1,251."""
    for number in range(1, 10_000):
        q = min(1, 5 / number)
        assert share_of_last_round(0.7, number) == 0.7 * (q * q), number


@pytest.mark.parametrize("named", [(), (2,), (3, 0)])
def test_the_order_of_computing_centres_written_from_the_page_is_the_codes(named: tuple[int, ...]) -> None:
    harness = contracts.network(stakes=(10, 35, 20, 27))
    harness.registers = False
    centres = tuple(map(harness.account, named))
    contracts.publish(harness, replace(contracts.VALUED_TERMS, centres=centres), rounds=1, name=f"task {named}")
    contracts.accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    harness.block(harness.sign(0, TaskUnseal(harness.task_id, contracts.KEY)))
    task, valuation = harness.task, contracts.valuation_of(harness)

    stakes, drawn = dict(sorted((one.account, one.stake) for one in valuation.committee)), []
    for position in range(3):
        slot = msgpack.packb([task.id, task.round, task.attempt + task.retries])
        d = int.from_bytes(sha256(b"bfl1:line\0" + task.beacon + slot + bytes([position])).digest(), "big")
        drawn.append([key for key, stake in stakes.items() for _ in range(stake)][d * sum(stakes.values()) >> 256])
        del stakes[drawn[-1]]

    assert valuation.centres == tuple(dict.fromkeys((*centres, *drawn)))


def test_a_finished_valuation_keeps_its_fields_and_the_order_of_its_judgements() -> None:
    chain = Chain()
    chain.play_to(Stage.JUDGE)
    judged, judges = chain.valuation, sorted((ANNA, BEN, CARA, DAN), key=lambda at: chain.keys[at].account)[:0:-1]
    chain.block(*map(chain.judge, judges))
    done, pot = chain.valuation, sum(chain.paid)

    assert (judged.pot, judged.centre_income) == (0, 0)
    assert [one.account for one in done.judgements] == [chain.keys[at].account for at in judges]
    assert done == replace(judged, stage=Stage.DONE, judgements=done.judgements, pot=pot, centre_income=RESERVED - pot)


def test_acceptances_ascend_by_key_and_the_last_restarts_the_clock() -> None:
    harness = contracts.network()
    contracts.publish(harness)
    published_ms = harness.task.header_ms
    contracts.accept(harness, *sorted(range(3), key=harness.account, reverse=True))
    task = harness.task

    assert task.accepted == tuple(sorted(map(harness.account, range(3))))
    assert task.header_ms == task.clock_ms == task.opened_ms > published_ms


@pytest.mark.parametrize("is_masked", [False, True])
def test_only_an_unmasked_reveal_is_shortened(is_masked: bool) -> None:
    harness = sums.masked(is_masked=is_masked)
    vectors = [sums.reveal(harness, actor) for actor in sums.ALL]
    plain = (harness.commit(actor, vector.body.model) for actor, vector in enumerate(vectors))
    harness.block(*((sums.commit(harness, actor) for actor in sums.ALL) if is_masked else plain))
    deadline_ms = harness.round.deadline_ms
    harness.block(*vectors[:3])

    assert (harness.round.deadline_ms == deadline_ms, harness.round.is_in_grace) == (is_masked, not is_masked)


def _ceil_sqrt(value):
    root = isqrt(floor(value))
    return root + (root * root < value)


def _page_sensitivity(kind, engine, start):
    """Δ, the positions that count rows, and the round's share."""
    if kind == "class means":
        size = screen.heads.DIMENSION
        first = [1 / sqrt(1 - 0.05)] * size + [1 / sqrt(0.05)]
        rounds = ((first, [size], 0.05), ([1.0] * size * engine.classes, [], 0.9), ([sqrt(6) / 2] * 6, [], 0.05))
        return rounds[start.number - 1]
    classes = engine.design.classes
    scores = classes if classes > 2 else 1
    if kind.startswith("newton"):
        schema, is_second = linear_data.schema_of(classes).to_bytes(), kind.endswith("version 2")
        return *page_sensitivity(schema, "linear", is_second, start.state), page_share(start.number, engine.rounds)
    cells = 2 * 64 + 4 + 3
    if start.number == 1:
        return [1.0] * (cells + max(classes, 2) + 1), range(cells, cells + max(classes, 2)), 0.06
    if start.number == engine.rounds:
        return [1.0] * 2 * scores, range(scores, 2 * scores), 0.12
    features = len(GamState.from_bytes(start.state, engine.design).point)
    return [1.0] * ((2 + features) * scores + 3), [2 * scores], (1 - 0.06 - 0.12) / (engine.rounds - 2)


@pytest.mark.parametrize("kind", screen.KINDS)
def test_a_verifier_of_sums_written_from_the_page_gives_the_codes_measurements_and_verdicts(kind) -> None:
    engine, data, rounds = screen.KINDS[kind]()
    cases = product(screen.rounds(engine, data, rounds), (1, -1, 9), ([1500], [10, 900, 70_000]), (300, 2000))
    verdicts = set()
    for (start, _, vector), factor, counts, epsilon_milli in cases:
        total = ring.Total(factor * vector.values, len(counts), vector.noise_variance)
        expected = page_measurement(total, *_page_sensitivity(kind, engine, start))
        norm, noise, deficit, dimensions, noise_factor = expected
        epsilon = Fraction(epsilon_milli, 1000)
        variances = [(Fraction(8, 5) * max(15, count.bit_length()) + epsilon) / epsilon**2 for count in counts]
        persons = sum(counts) + sum(6 * _ceil_sqrt(max(100, 10 * variance)) for variance in variances)
        max_noise = _ceil_sqrt(280_000 * noise_factor * sum(variances))
        sigma = min(noise, max_noise)
        maximum = _ceil_sqrt((1000 * persons) ** 2 + dimensions * sigma**2) + 6 * sigma

        measured = measure(engine, start, total)
        verdict = vector_verdict(SumMeasurement(*measured), counts, epsilon_milli)
        assert measured == expected
        assert (verdict.maximum, verdict.max_noise) == (maximum, max_noise)
        assert verdict.is_oversized == (norm > maximum or noise > max_noise or deficit > 6 * sigma)
        verdicts.add(verdict.is_oversized)
    assert verdicts == {False, True}


def test_the_clipping_factor_of_the_page_is_the_codes() -> None:
    assert f"with `clips_near_median`, {MEDIAN_CLIP_MULTIPLE} × median norm × min(r, 4)" in PAGE


def _cancel(harness):
    actor = contracts.REQUESTER
    return harness.sign(actor, TaskCancel(harness.task_id), nonce=harness.nonce(actor))


@pytest.mark.parametrize(("rounds", "status"), [(1, TaskStatus.DONE), (2, TaskStatus.CANCELLED)])
def test_a_cancelled_task_pays_its_running_round_and_is_done_if_that_was_its_last(rounds, status) -> None:
    harness = contracts.ordered(rounds=rounds)
    contracts.cancel(harness)
    assert harness.rejection(_cancel(harness)).reason is Reason.DUPLICATE

    assert harness.play_round().reward == contracts.ORDER.reward
    assert (harness.task.status, harness.task.is_cancelled) == (status, status is TaskStatus.CANCELLED)
    assert harness.rejection(_cancel(harness)).reason is Reason.NOT_OPEN


@pytest.mark.parametrize(("phase", "attempts"), [(Phase.COMMIT, 1), (Phase.REVEAL, 1), (Phase.AVAILABLE, MAX_ATTEMPTS)])
def test_a_cancelled_task_repeats_only_an_attempt_whose_models_are_revealed(phase, attempts) -> None:
    harness = contracts.ordered(rounds=1)
    contracts.cancel(harness)
    harness.play_to(phase)
    while harness.phase is not None:
        harness.wait_until_due()

    assert (harness.task.status, harness.settled(1).slot.attempt + 1) == (TaskStatus.CANCELLED, attempts)


def test_a_cancelled_task_gets_no_masked_retry() -> None:
    harness = sums.masked()
    contracts.cancel(harness)
    sums.play(harness, sums.commit, sums.ALL)
    sums.play(harness, sums.reveal, sums.ALL[:3])

    assert (harness.task.status, harness.task.retries) == (TaskStatus.CANCELLED, 0)


@pytest.mark.parametrize("has_terms", [False, True])
def test_a_task_with_terms_that_fails_by_itself_is_marked_as_cancelled(has_terms) -> None:
    harness = contracts.ordered() if has_terms else opened()
    for _ in range(1_000):  # nobody commits, so all clients leave and the wait for others expires
        if harness.task.status is not TaskStatus.CANCELLED:
            harness.wait(30_000)

    assert (harness.task.status, harness.task.is_cancelled) == (TaskStatus.CANCELLED, has_terms)


@pytest.mark.parametrize(
    ("words", "is_valid"),
    [
        ((2**56, -(2**56), 2**56, 0), True),
        ((0, 0, 0, 1), False),
        ((0, 0, -1, 0), False),
        ((0, 0, 2**56 + 1, 0), False),
        ((0, -(2**56) - 1, 0, 0), False),
    ],
)
def test_only_an_unmasked_vector_is_checked_before_the_availability_vote(words, is_valid) -> None:
    """Two values, the noise variance and the check word. 2^56 is a magnitude of 2^32."""
    blobs = SimpleNamespace(size=lambda _: 32, get=lambda _: np.array(words, "<i8").tobytes())
    masked = replace(sums.terms().sums, update_bytes=32)

    check_vector(blobs, b"", masked)
    with nullcontext() if is_valid else pytest.raises(ring.SpoiltSumError):
        check_vector(blobs, b"", replace(masked, is_masked=False))


def test_a_round_of_unmasked_sums_continues_without_an_unavailable_vector() -> None:
    harness = bounds.started()
    sums.play(harness, bounds.commit, sums.ALL)
    sums.play(harness, sums.reveal, sums.ALL)
    sums.vote(harness, (1, 2, 3))

    assert (harness.phase, harness.round.clients[0].exclusion) == (Phase.AGGREGATE, Exclusion.UNAVAILABLE)


def test_a_round_without_an_accepted_sum_records_no_reward() -> None:
    settled = bounds.play(bounds.started(), [bounds.HUGE] * 4, SumOutcome.SPOILT)

    assert (settled.reward, settled.aggregator_income, {one.gross for one in settled.clients}) == (0, 0, {0})
