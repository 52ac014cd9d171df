"""Class rates as users give them, and as `load_model` applies them."""

from dataclasses import replace

import numpy as np
import pytest
import torch

import bflnode
from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tensors.weights import serialize
from bflnode.node.models.model_files import content_id, with_description

NAMES = ("no", "yes")
WEIGHTS = serialize({"decision.bias": np.log([1, 3], dtype="f"), "decision.weight": np.zeros((2, 1), "f")})
"""The likelihood ratio of `yes` is 3 for every input."""

DESCRIPTION = ModelDescription(content_id(WEIGHTS), "linear/1x1x1/2", NAMES, class_rates=ClassRates.equal(2))


def risk(model):
    return model(torch.zeros(1, 1, 1, 1)).softmax(1)[0, 1].item()


@pytest.mark.parametrize("rates", ["yes=0.1, no=0.9", "90,10", {"yes": 1, "no": 9}, np.array([9, 1]), [0.9, 0.1]])
def test_a_loaded_model_follows_bayes_rule_outside_its_state_dict(rates, caplog):
    model = bflnode.load_model(with_description(WEIGHTS, DESCRIPTION), class_rates=rates)

    assert risk(model) == pytest.approx(3 / (3 + 9))
    assert serialize({name.partition(".")[2]: one.numpy() for name, one in model.state_dict().items()}) == WEIGHTS
    assert (model.class_rates.text(NAMES), caplog.messages) == ("the given class rates (no: 90 %, yes: 10 %)", [])


@pytest.mark.parametrize(("rates", "warnings"), [(None, 1), ("equal", 0)])
def test_equal_rates_are_announced_unless_they_were_asked_for(rates, warnings, caplog):
    assert risk(bflnode.load_model(with_description(WEIGHTS, DESCRIPTION), class_rates=rates)) == pytest.approx(0.75)
    assert caplog.text.count("equally frequent") == warnings


def test_rates_replace_those_in_a_file_and_never_add_to_learned_ones():
    adjusted = with_description(WEIGHTS, replace(DESCRIPTION, class_rates=ClassRates.given([1, 3], NAMES)))

    assert risk(bflnode.load_model(adjusted)) == pytest.approx(0.75)
    assert risk(bflnode.load_model(adjusted, class_rates="equal")) == pytest.approx(0.5)
    with pytest.raises(ValueError, match="states no class rates"):
        bflnode.load_model(with_description(WEIGHTS, replace(DESCRIPTION, class_rates=None)), class_rates=[1, 3])


def test_an_absent_class_stays_possible():
    assert ClassRates.of_counts([9, 0]).values == (0.95, 0.05)


@pytest.mark.parametrize(
    ("rates", "message"),
    [
        (0.05, "needs a rate for each"),
        ("yes=0.05", "'no' has no rate"),
        ("no=1,yes=1,maybe=1", "no class 'maybe'"),
        ("no=1,yes=1,no=2", "two rates"),
        ([1, 0], "positive number"),
        ("1,nan", "positive number"),
        ("1,few", "positive number"),
        ([1e308, 1e308], "out of range"),
    ],
)
def test_unusable_rates_are_refused(rates, message):
    with pytest.raises(ValueError, match=message):
        ClassRates.given(rates, NAMES)
