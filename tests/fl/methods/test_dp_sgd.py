"""Learning tables with differential privacy, as a method of experiments."""

import numpy as np
import pytest
import torch

from bflnode.fl.methods.dp_sgd import noise_multiplier
from bflnode.fl.methods.method import MethodError
from bflnode.fl.methods.registry import make_method
from bflnode.fl.models.inference import repeatable_torch

from .clients import gathered, initial, local, sent, shifted


def test_a_client_sends_less_of_its_data_the_smaller_epsilon_and_the_longer_the_run() -> None:
    def moved(epsilon: float, rounds: int) -> float:
        with repeatable_torch(1):
            update = make_method("private", {"epsilon": epsilon}).train(local(rounds=rounds))
        return max(float(np.abs(tensor - initial()[name]).max()) for name, tensor in update.sent.items())

    assert moved(0.5, 15) > 3 * moved(4, 15) > 3 * moved(4, 1)


def test_the_only_noise_is_that_of_delta_1e_5() -> None:
    def step(**settings: int) -> float:
        with repeatable_torch(1):
            update = make_method("private", settings).train(local(rounds=15))
        return float(np.std(update.sent["decision.weight"] - initial()["decision.weight"]))

    assert noise_multiplier(2, 200, 15) == pytest.approx(7.88, abs=0.01)
    assert step() == step(edition=4)
    with pytest.raises(MethodError, match="edition is 3, whose noise is too small for delta 1e-5: leave it out"):
        step(edition=3)


def test_clients_count_by_their_samples() -> None:
    method = make_method("private", {})
    given = method.aggregate(
        gathered(
            sent(0, shifted(initial(), 1), histogram=(3, 0, 0)),
            sent(1, shifted(initial(), 5), histogram=(0, 1, 0)),
        )
    )

    assert all(np.allclose(tensor, initial()[name] + 2) for name, tensor in given.newcomers.items())


def test_what_predicts_knows_how_frequent_classes_are_here() -> None:
    own = local([0, 0, 0, 0, 0, 1])
    with repeatable_torch(1), torch.inference_mode():
        model = make_method("private", {}).personal_model(own)
        expected = model(torch.from_numpy(own.shard.train.inputs)).softmax(1).mean(0)

    assert expected.tolist() == pytest.approx([5.5 / 7.5, 1.5 / 7.5, 0.5 / 7.5], rel=1e-3)


def test_training_without_privacy_has_another_name() -> None:
    with pytest.raises(MethodError, match="use fedavg for ordinary training"):
        make_method("private", {"epsilon": 0})
