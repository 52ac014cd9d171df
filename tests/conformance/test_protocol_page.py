"""The constants and formulas of the protocol specification are the code's."""

import re
from dataclasses import asdict, replace
from hashlib import sha256
from pathlib import Path

import msgpack
import numpy as np
import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.transaction import TaskUnseal
from bflnode.consensus.rounds import clustering
from bflnode.consensus.store.task_tables import Stage
from bflnode.fl.aggregate.optimiser import Step
from bflnode.fl.aggregate.registry import ServerOptimiser
from bflnode.fl.models.task_model import task_model
from bflnode.fl.sums import ring
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.mean import MeanOfUpdates
from bflnode.fl.train.momentum import share_of_last_round
from tests.consensus.economy import contract_harness as contracts
from tests.consensus.economy.test_valuation import ANNA, BEN, CARA, DAN, RESERVED, Chain
from tests.consensus.rounds import test_sums as sums

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "internals/protocol.md").read_text(encoding="utf-8")


def test_clustering_constants_are_the_codes() -> None:
    shown = re.findall(r"^\| `([A-Z_]+)` \| ([\d,]+) \|", PAGE, flags=re.MULTILINE)
    constants = {name: value for name, value in vars(clustering).items() if name.isupper() and isinstance(value, int)}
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
