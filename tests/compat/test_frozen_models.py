"""The model files that 0.9.0 saved still load, and predict what they did (see `saved_models`)."""

import numpy as np
import pytest

from .archives import recorded, unpack
from .saved_models import KINDS, TASKS, input_forms, load_saved, observe

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    return unpack("10/models", tmp_path_factory.mktemp("models"))


def is_same(before, now):
    """Equal types, shapes and values. Only floats may differ, by another processor's rounding."""
    if before["type"] != now["type"] or "float" not in before["type"]:
        return before == now
    expected, found = np.array(before["value"]), np.array(now["value"])
    return expected.shape == found.shape and np.allclose(expected, found, rtol=0, atol=1e-4)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("task", TASKS)
def test_every_accepted_call_gives_the_released_result(task, kind, models):
    before, model, forms = recorded(models, task)[kind], load_saved(models, task, kind), input_forms(models / "inputs")
    if task == "softmax":  # it would scale floats twice, and a wrong result may be corrected
        before = {call: one for call, one in before.items() if ": float" not in call}
    if task not in ("loss", "unnamed"):  # `predict` returned indices, and now returns their labels
        before = {call: before[call.replace("predict:", "predict_labels:")] for call in before}

    now = {call: observe(model, call, forms) for call in before}

    assert {call: (one, now[call]) for call, one in before.items() if not is_same(one, now[call])} == {}


@pytest.mark.parametrize("task", TASKS)
def test_the_recorded_predictions_tell_images_and_models_apart(task, models):
    call = "__call__: uint8 tensor" if task == "softmax" else "__call__: float tensor"
    outputs = {kind: np.array(calls[call]["value"]) for kind, calls in recorded(models, task).items()}

    assert all(np.ptp(one, axis=0).min() > 0.01 for one in outputs.values())
    assert all(np.abs(outputs[kind] - outputs["result"]).max() > 0.01 for kind in ("personalised", "local-only"))
