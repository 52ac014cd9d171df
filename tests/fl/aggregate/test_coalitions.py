"""Common models of coalitions, against the mean worked out at length, and with clients who cheat."""

import os
import subprocess
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.economy.shapley import agree, packed
from bflnode.fl.aggregate.coalitions import Coalitions, coalition_loss
from bflnode.fl.data.samples import Shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.arithmetic import mean
from bflnode.fl.tensors.weights import Tensor, Tensors, parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round
from tests.waiting import DEADLINE_S

ROOT = Path(__file__).resolve().parents[3]
SIZE = 40


def clients_and_seeds(test: Callable[[int, int], None]) -> Callable[[], None]:
    """Up to 64 coalitions each."""
    return given(st.integers(1, 6), st.integers(0, 2**32))(test)


def model(generator: np.random.Generator) -> dict[str, Tensor]:
    return {
        "representation.w": generator.normal(size=SIZE).astype(np.float32),
        "representation.n.running_var": generator.random(3).astype(np.float32),
        "representation.n.num_batches_tracked": np.array(generator.integers(9)),
        "decision.weight": generator.normal(size=(2, 4)).astype(np.float32),
    }


def stepped(start: Tensors, direction: Tensors, length: float) -> dict[str, Tensor]:
    """A step of this length in the weights; statistics and counters stay."""
    floats = {name: tensor for name, tensor in direction.items() if tensor.ndim and not name.endswith("_var")}
    norm = np.sqrt(sum(float(np.square(tensor, dtype=np.float64).sum()) for tensor in floats.values()))
    moved = {name: (start[name] + length / norm * tensor).astype(np.float32) for name, tensor in floats.items()}
    return {**start, **moved}


def distance(one: Tensors, other: Tensors) -> float:
    names = ("representation.w", "decision.weight")
    return float(np.sqrt(sum(np.square(one[name] - other[name], dtype=np.float64).sum() for name in names)))


def are_equal(one: Tensors, other: Tensors) -> bool:
    return all(one[name].tobytes() == other[name].tobytes() for name in one)


@clients_and_seeds
def test_a_coalition_s_model_is_the_mean_with_starting_points_for_the_others(clients: int, seed: int) -> None:
    generator = np.random.default_rng(seed)
    starts = [model(generator) for _ in range(2)]
    started = [starts[client % 2] for client in range(clients)]
    sent = [stepped(start, model(generator), 1.0) for start in started]
    coalitions = Coalitions(started, sent)
    for members in range(1 << clients):
        expected = mean([sent[at] if members >> at & 1 else started[at] for at in range(clients)], [1] * clients)
        found = coalitions.model(members)
        for name in ("representation.w", "decision.weight", "representation.n.running_var"):
            np.testing.assert_allclose(found[name], expected[name], atol=2e-6)


@clients_and_seeds
def test_who_took_no_step_changes_no_bit_of_any_model(clients: int, seed: int) -> None:
    generator = np.random.default_rng(seed)
    start = model(generator)
    sent = [stepped(start, model(generator), 1.0 + client) for client in range(clients)]
    coalitions = Coalitions([start] * (clients + 1), [*sent, dict(start)])
    idle = 1 << clients
    assert all(are_equal(coalitions.model(members), coalitions.model(members | idle)) for members in range(idle))


@clients_and_seeds
def test_who_goes_on_in_the_direction_that_everybody_knows_adds_nothing(clients: int, seed: int) -> None:
    """Nor does the direction change what everybody together is worth."""
    generator = np.random.default_rng(seed)
    first, second = model(generator), model(generator)
    known = {name: second[name] - first[name] for name in ("representation.w", "decision.weight")}
    sent = [stepped(second, model(generator), 1.0 + client) for client in range(clients)]
    sent.append(stepped(second, known, 0.7))
    started, cheat = [second] * len(sent), 1 << clients
    plain = Coalitions(started, sent)
    coalitions = Coalitions(started, sent, received=started, before=[first] * len(sent))
    for members in range(cheat):
        assert distance(coalitions.model(members), coalitions.model(members | cheat)) < 1e-5
    assert distance(coalitions.model(2 * cheat - 1), plain.model(2 * cheat - 1)) < 1e-5


@clients_and_seeds
def test_a_long_step_counts_as_a_median_one(clients: int, seed: int) -> None:
    generator = np.random.default_rng(seed)
    start, far = model(generator), model(generator)
    honest = [stepped(start, model(generator), 1.0) for _ in range(clients)]
    plain, longer = (Coalitions([start] * (clients + 1), [*honest, stepped(start, far, by)]) for by in (1.0, 1e6))
    for members in range(2 << clients):
        assert distance(plain.model(members), longer.model(members)) < 1e-5


def test_two_who_cancel_each_other_are_as_far_from_the_rest_as_anybody_s_step() -> None:
    generator = np.random.default_rng(5)
    start, far = model(generator), model(generator)
    honest = [stepped(start, model(generator), 1.0) for _ in range(3)]
    coalitions = Coalitions([start] * 5, [*honest, stepped(start, far, 500.0), stepped(start, far, -500.0)])
    assert distance(coalitions.model(0b11111), coalitions.model(0b01111)) == pytest.approx(1 / 5, rel=1e-4)


def test_most_clients_without_a_step_don_t_take_the_others_from_them() -> None:
    generator = np.random.default_rng(6)
    start = model(generator)
    coalitions = Coalitions([start] * 4, [start, start, start, stepped(start, model(generator), 1.0)])
    assert distance(coalitions.model(0b1000), start) == pytest.approx(1 / 4, rel=1e-4)


@clients_and_seeds
def test_variances_stay_between_those_that_clients_had_and_sent(clients: int, seed: int) -> None:
    """Also where a client hides one of any size behind a step like others'."""
    generator = np.random.default_rng(seed)
    start = model(generator)
    sent = [
        {**stepped(start, model(generator), 1.0), "representation.n.running_var": np.float32([0.0, 1e-9, size])}
        for size in 10.0 ** generator.integers(-9, 30, clients)
    ]
    name = "representation.n.running_var"
    every = np.stack([start[name], *(own[name] for own in sent)]).astype(np.float64)
    for members in range(1 << clients):
        found = Coalitions([start] * clients, sent).model(members)[name]
        assert (found >= every.min(axis=0) * (1 - 1e-6) - 1e-12).all()
        assert (found <= every.max(axis=0) * (1 + 1e-6)).all()


def test_an_allowance_raises_the_limit_of_weights_but_lengthens_no_step_and_spares_no_statistics() -> None:
    generator, variance = np.random.default_rng(1), "representation.n.running_var"
    start = model(generator)
    sent = [stepped(start, model(generator), norm) | {variance: start[variance] + norm} for norm in (1, 1, 1, 1.5, 9)]
    coalitions = Coalitions([start] * 5, sent, allowances=[1, 1, 2, 2, 2])
    alone = [coalitions.model(1 << client) for client in range(5)]
    assert [5 * distance(one, start) for one in alone] == pytest.approx([1, 1, 1, 1.5, 2], rel=1e-4)
    assert [5 * (one[variance] - start[variance])[0] for one in alone] == pytest.approx([1] * 5, rel=1e-4)


def losses(architecture_id: str = "cnn/1x8x8/10") -> list[int]:
    """Of a round whose steps are the same bytes on every machine, and long enough for losses of some nats."""
    chosen, data = architecture(architecture_id), load_digits().test.take(np.arange(60))
    start = parse(chosen.initial_weights(1), chosen.table)
    other = (parse(chosen.initial_weights(seed), chosen.table) for seed in range(2, 6))
    sent = [{name: start[name] + 8 * tensor for name, tensor in model.items()} for model in other]
    coalitions = Coalitions([start] * 4, sent)
    return [coalition_loss(chosen, coalitions, members, data) for members in range(16)]


@pytest.mark.slow
def test_losses_are_nearly_the_same_without_wide_registers() -> None:
    """Else the committee would refuse an honest computing centre's."""
    plain = subprocess.run(
        [sys.executable, "-P", "-c", "from tests.fl.aggregate.test_coalitions import losses; print(*losses())"],
        check=True,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        env={
            **os.environ,
            "PYTHONPATH": str(ROOT),
            "ATEN_CPU_CAPABILITY": "default",
            "ONEDNN_MAX_CPU_ISA": "SSE41",
            "MKL_ENABLE_INSTRUCTIONS": "SSE4_2",
            "OPENBLAS_CORETYPE": "Nehalem",
        },
    )
    assert agree(packed(map(int, plain.stdout.split())), packed(losses()))


def test_more_members_lose_less_of_what_all_have_learnt() -> None:
    digits, chosen = load_digits(), architecture("mlp/1x8x8/10")
    start = chosen.initial_weights(1)
    parts = [Shard(digits.train.take(np.arange(client, 400, 4)), digits.test) for client in range(4)]
    sent = [
        parse(
            serialize(
                run_round(
                    SiteRound(chosen, part.train, TrainingConfig(epochs=2), SiteTraining()),
                    parse(start, chosen.table),
                    part.test,
                ).trained
            ),
            chosen.table,
        )
        for part in parts
    ]
    coalitions = Coalitions([parse(start, chosen.table)] * 4, sent)
    found = [coalition_loss(chosen, coalitions, members, digits.test) for members in range(16)]
    by_size = [[loss for members, loss in enumerate(found) if members.bit_count() == size] for size in range(5)]
    assert all(max(more) < min(fewer) for fewer, more in pairwise(by_size))


def test_one_sample_loses_at_most_twice_as_much_as_by_guessing() -> None:
    chosen, digits = architecture("mlp/1x8x8/10"), load_digits().test
    start = parse(chosen.initial_weights(1), chosen.table)
    certain = {**start, "decision.bias": np.float32([1e4] + 9 * [0.0])}
    loss = coalition_loss(chosen, Coalitions([start], [certain]), 1, digits)
    assert loss == pytest.approx(2 * np.log(10) * 10**6 * np.mean(digits.labels != 0), abs=1)
