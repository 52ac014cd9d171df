"""A model with its own loss is compared with a constant prediction, in the recipe's process."""

import pytest
import torch
from torch import nn
from torch.nn import functional

from tests.fl.train.test_own_contract import Task, X, Y
from tests.fl.train.test_own_contract import _restored_determinism as _restored_determinism

RATINGS = 3 + X[:, 0] / 2


def is_uninformative(task):
    return task.call("serving.own_calls:assess", task.weights, counts=())[0]["is_uninformative"]


def line(slope, intercept):
    model = nn.Sequential(nn.Linear(4, 1), nn.Flatten(0))
    model[0].load_state_dict({"weight": torch.tensor([[slope, 0, 0, 0]]), "bias": torch.tensor([intercept])})
    return model


@pytest.mark.parametrize(("slope", "intercept", "expected"), [(0.5, 3.0, False), (0.5, 5.0, True), (0.0, 3.0, True)])
def test_a_regression_must_beat_the_mean_target(tmp_path, slope, intercept, expected):
    task = Task(tmp_path, lambda: line(slope, intercept), (X, RATINGS), loss=nn.MSELoss())
    assert is_uninformative(task) is expected


@pytest.mark.parametrize(("sign", "expected"), [(1.0, False), (-1.0, True)])
def test_a_classifier_must_beat_the_class_rates(tmp_path, sign, expected):
    task = Task(tmp_path, lambda: nn.Linear(4, 2, bias=False), (X, Y), loss=functional.cross_entropy)
    task.weights = {"weight": sign * torch.tensor([[-1.0] * 4, [1.0] * 4]).numpy()}
    assert is_uninformative(task) is expected


@pytest.mark.parametrize(
    ("data", "loss"),
    [
        ((X[:19], RATINGS[:19]), nn.MSELoss()),
        ((X, torch.full((40,), 3.5)), nn.MSELoss()),
        ((X, torch.stack([RATINGS, RATINGS], 1)), lambda outputs, targets: (outputs - targets[:, 0]).square().mean()),
    ],
    ids=["few samples", "equal targets", "outputs are no targets"],
)
def test_there_is_no_verdict_without_evidence(tmp_path, data, loss):
    assert is_uninformative(Task(tmp_path, lambda: line(0.5, 9.0), data, loss=loss)) is False


def test_an_own_loss_on_two_classes_gives_the_verdict_its_labels(tmp_path):
    task = Task(tmp_path, lambda: nn.Linear(4, 2), (X, Y), loss=functional.cross_entropy)
    assert task.call("serving.own_calls:assess", task.weights, counts=())[1]["binary_labels"].tolist() == Y.tolist()
