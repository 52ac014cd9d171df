"""The node checks the evaluations that a recipe's process sends."""

import math

import pytest

from bflnode.fl.recipes.own_model import _measured
from bflnode.fl.recipes.runner.channel import Failure

VALID = {"samples": 10, "accuracy": 0.9, "loss": 0.3, "auc": 1.0, "baseline": 0.5, "class_accuracies": [0.0, None]}


def report(**changes):
    return {"samples": 10, "metrics": {}, "evaluation": VALID | changes}


@pytest.mark.parametrize(
    "changes",
    [{"accuracy": 90}, {"auc": -0.1}, {"class_accuracies": [math.nan]}, {"loss": math.inf}, {"samples": -1}],
    ids=str,
)
def test_an_evaluation_out_of_range_is_refused(changes):
    assert _measured(report()).evaluation.class_accuracies == (0.0, None)
    with pytest.raises(Failure, match="An evaluation is out of range"):
        _measured(report(**changes))
