"""A loaded model's probabilities do not depend on the caller's torch modes, or on the device."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace

import numpy as np
import pytest
import torch
from sklearn.inspection import permutation_importance

import bflnode
from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.serving.loaded_loop_model import LoadedLoopModel
from bflnode.fl.tensors.weights import serialize
from bflnode.models import SklearnEstimator
from tests.fl.models.gam_models import schema_of
from tests.fl.recipes.tiny import tiny_spec
from tests.fl.serving.table_files import COLUMNS, write_model, write_table
from tests.fl.serving.test_loaded_model import model_file
from tests.fl.train.test_own_contract import Task, X, Y, _restored_determinism, mlp  # noqa: F401 - a fixture
from tests.strict_gpu import StrictGpu

RECIPE = """
import torch

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight, self.bias = torch.nn.Parameter(torch.zeros(4, 1)), torch.nn.Parameter(torch.zeros(1))

    def forward(self, rows):
        return (rows @ self.weight + self.bias).sigmoid(){ending}

CLASSES = ["no", "yes"]
build_model, load_data, train, evaluate = Net, print, print, print
"""

MODES = {"inference": torch.inference_mode, "autocast": lambda: torch.autocast("cpu", torch.bfloat16)}


def loop_model(folder, ending=""):
    folder.mkdir(exist_ok=True)
    (folder / "recipe.py").write_text(RECIPE.format(ending=ending))
    loop = ModuleSpec(loads_data=True, scores=2, labels=("no", "yes"))
    spec = replace(tiny_spec(folder, features=4, classes=1), loop=loop)
    return LoadedLoopModel(folder, spec, serialize({"weight": np.ones((4, 1), "f") / 3, "bias": np.zeros(1, "f")}), "")


@pytest.fixture(params=["built-in", "own model", "own loop"])
def load(request, tmp_path):
    """A function that loads a model, and the model's inputs."""
    if request.param == "own loop":
        return lambda: loop_model(tmp_path / "recipe"), X
    if request.param == "own model":
        return Task(tmp_path, mlp, (X, Y), CLASSES=["no", "yes"]).delivered, X
    return lambda: bflnode.load_model(model_file(None, "linear/1x1x4/2")), X[:, None, None]


@pytest.mark.parametrize("mode", MODES)
def test_a_mode_changes_no_probability_even_if_it_covers_loading_and_the_inputs(load, mode):
    make, inputs = load
    model = make()
    expected = model.predict_proba(inputs)
    with MODES[mode]():
        found = [one.predict_proba(inputs.clone()) for one in (model, make())]
        assert (torch.is_inference_mode_enabled(), torch.is_autocast_enabled("cpu")) == (
            mode == "inference",
            mode == "autocast",
        )
    np.testing.assert_array_equal(found, [expected, expected])


def test_inputs_follow_the_model_to_a_gpu(load):
    make, inputs = load
    model = make()
    expected = model.predict_proba(inputs)
    with StrictGpu().installed():
        np.testing.assert_array_equal(model.to("cuda").predict_proba(inputs), expected)


def test_a_model_in_bfloat16_predicts():
    model, images = bflnode.load_model(model_file(None, "linear/1x2x2/2")), np.arange(8, dtype="u1").reshape(2, 2, 2)
    expected = model.predict_proba(images)
    assert model.bfloat16().predict_proba(images) == pytest.approx(expected, abs=0.01)


@pytest.mark.parametrize("mode", [nullcontext, torch.inference_mode])
def test_a_frozen_loop_model_still_gives_probabilities(mode, tmp_path):
    model = loop_model(tmp_path).requires_grad_(False)
    with mode():
        assert model.predict_proba(X)[:, 1] == pytest.approx((X.sum(1) / 3).sigmoid().numpy(), abs=1e-6)
    assert not any(one.requires_grad for one in model.parameters())


def test_scores_without_a_graph_get_a_warning(tmp_path, caplog):
    loop_model(tmp_path / "plain").predict_labels(X)
    assert not caplog.text
    loop_model(tmp_path / "detached", ".detach()").predict_labels(X)
    assert "count as logits" in caplog.text


def test_scikit_learn_can_give_a_loop_model_arrays(tmp_path):
    estimator, labels = SklearnEstimator(loop_model(tmp_path)), np.array(["no", "yes"])[Y]
    assert estimator.score(X.numpy(), labels) == 1
    assert permutation_importance(estimator, X.numpy(), labels, n_repeats=1).importances.shape == (4, 1)


@pytest.mark.parametrize(("name", "threads"), [("gam", 1), ("trees", 1), ("mlp", 2)])
def test_lookup_models_predict_on_one_thread_and_leave_the_callers_setting(tmp_path, request, name, threads):
    model = bflnode.load_model(write_model(tmp_path / "model.safetensors", name, schema_of(2, COLUMNS)))
    table, before, seen = write_table(tmp_path / "new.csv", 20, is_tidy=True), torch.get_num_threads(), []
    model.classifier.register_forward_hook(lambda *_: seen.append(torch.get_num_threads()))
    request.addfinalizer(lambda: torch.set_num_threads(before))
    torch.set_num_threads(2)

    def predict():
        model.predict(table)
        seen.append(torch.get_num_threads())

    predict()
    with ThreadPoolExecutor(1) as pool:  # as in a web server
        pool.submit(predict).result()
    assert seen == [threads, 2] * 2
