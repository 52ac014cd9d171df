"""Model files of 0.10.0 load with their own code, apply their input records, and predict as before (see `carried`)."""

import numpy as np
import pytest
import torch

from bflnode import load_model
from tests.node.command_line import read

from .archives import recorded, unpack
from .carried import KINDS, TASKS, input_forms, results_of
from .test_frozen_models import is_same

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def carried(tmp_path_factory):
    return unpack("11/carried", tmp_path_factory.mktemp("carried"))


def changed_calls(before, model, forms):
    """A refusal counts as a result, because it prevents predictions on inputs that lack their preprocessing."""
    now = results_of(model, forms)
    pairs = {call: (one, now[call]) for call, one in before.items()}
    return {call: pair for call, pair in pairs.items() if not (is_same(*pair) if all(pair) else pair[0] == pair[1])}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("task", TASKS)
def test_every_call_gives_the_released_result_or_refusal(task, kind, carried):
    before = recorded(carried, task)

    model = load_model(carried / task / f"{kind}.safetensors", trust=before["code"].get("hash", ""))

    assert changed_calls(before[kind], model, input_forms(carried / "inputs", task)) == {}


def test_a_pickled_model_loads_with_its_code(carried):
    model = torch.load(carried / "classifier" / "pickled.pt", weights_only=False)

    before = recorded(carried, "classifier")["personalised"]
    assert changed_calls(before, model, input_forms(carried / "inputs", "classifier")) == {}


@pytest.mark.parametrize("task", TASKS[1:])
def test_the_code_is_shown_as_before_and_runs_only_with_trust(task, carried):
    before, file = recorded(carried, task)["code"], carried / task / "global.safetensors"

    assert read("model", "code", file).items() >= before.items()
    with pytest.raises(ValueError, match="trust"):
        load_model(file)


def test_the_command_applies_the_recorded_transform_and_the_carried_code(carried):
    before, file = recorded(carried, "classifier"), carried / "classifier" / "global.safetensors"

    found = read("model", "predict", carried / "inputs" / "images", "--model", file, "--trust", before["code"]["hash"])

    expected = np.max(before["global"]["predict_proba: folder"]["value"], axis=1)
    assert [one["probability"] for one in found["predictions"]] == pytest.approx(expected, abs=1e-4)
