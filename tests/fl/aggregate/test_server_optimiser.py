"""Server optimisers give the results of Flower's classes, and finite weights for any input."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.aggregate.registry import SERVER_OPTIMISERS
from bflnode.fl.aggregate.server_optimiser import Step
from bflnode.fl.data.manifest import RecipeSpec, TaskManifest
from bflnode.fl.models.task_model import task_model
from bflnode.fl.tensors.weights import DType, TensorSpec, parse, serialize
from bflnode.node.workers.jobs import OptimiserStep
from bflnode.node.workers.optimiser_jobs import take_step

PYTHON = os.environ.get("FLOWER_PYTHON", f"{sys.prefix}/flower/bin/python")
SHAPES = {"a": (3, 4), "big": (70_001,), "scalar": ()}
SPECS = (
    *(TensorSpec(name, DType.F32, shape) for name, shape in SHAPES.items()),
    TensorSpec("count", DType.I64, ()),
    TensorSpec("variance", DType.F32, (2,)),
)
RECIPE = RecipeSpec(name="r", digest="0" * 64, tensors=SPECS, statistics=("variance",))
MODEL = task_model(RECIPE.architecture_id, TaskManifest(recipe=RECIPE).to_bytes())
ROUNDS = 6

CASES = {
    "FedAvgM(server_learning_rate=0.7, server_momentum=0.9)": replace(SERVER_OPTIMISERS["momentum"], eta=0.7),
    "FedAvgM(server_learning_rate=1.5)": replace(SERVER_OPTIMISERS["momentum"], eta=1.5, beta1=0),
    "FedAdam()": replace(SERVER_OPTIMISERS["adam"], eta=0.1),
    "FedAdam(eta=0.01, beta_1=0.5, beta_2=0.999, tau=1e-9)": replace(
        SERVER_OPTIMISERS["adam"], eta=0.01, beta1=0.5, beta2=0.999, tau=1e-9
    ),
    "FedYogi()": replace(SERVER_OPTIMISERS["yogi"], eta=0.01),
    "FedAdagrad()": replace(SERVER_OPTIMISERS["adagrad"], eta=0.1),
}

FLOWER = """
import sys
import numpy as np
from flwr.app import Array, ArrayRecord
from flwr.serverapp import strategy

given, results = np.load(sys.argv[1]), {}
def record(key):
    return ArrayRecord({name: Array(given[f"{key}/{name}"]) for name in ("a", "big", "scalar")})
strategy.FedAvg.aggregate_train = lambda self, number, aggregate: (aggregate, None)
for case, text in enumerate(sys.argv[3:]):
    chosen = eval(text, vars(strategy))
    for number in range(1, int(given["rounds"]) + 1):
        base = record(f"{case}/{number}/base")
        chosen.current_arrays = base if "AvgM" in text else {name: one.numpy() for name, one in base.items()}
        model, _ = chosen.aggregate_train(number, record(f"{case}/{number}/aggregate"))
        results |= {f"{case}/{number}/model/{name}": one.numpy() for name, one in model.items()}
np.savez(sys.argv[2], **results)
"""


def model_of(draw, count=0):
    tensors = {name: np.asarray(draw(name, shape), np.float32) for name, shape in SHAPES.items()}
    return tensors | {"count": np.array(count), "variance": np.full(2, count + 0.5, np.float32)}


def stepped(folder, optimiser, number, base, aggregate):
    (folder / "base").write_bytes(serialize(base))
    (folder / "model").write_bytes(serialize(aggregate))
    previous = str(folder / f"moments{number - 1}") if number > 1 else ""
    job = OptimiserStep(optimiser, str(folder / "base"), previous, str(folder / f"moments{number}"))
    take_step(job, MODEL, str(folder / "model"))
    return parse((folder / "model").read_bytes(), MODEL.table)


@pytest.mark.skipif(not Path(PYTHON).exists(), reason="Flower is not installed")
@pytest.mark.slow
def test_each_round_equals_flowers_on_identical_aggregates(tmp_path):
    generator, rounds = np.random.default_rng(5), {}
    for case, optimiser in enumerate(CASES.values()):
        base = model_of(lambda _, shape: generator.normal(0, 0.5, shape))
        for number in range(1, ROUNDS + 1):
            size = 10.0 ** generator.uniform(-4, -1)
            aggregate = model_of(lambda name, shape: base[name] + generator.normal(0, size, shape), number)  # noqa: B023
            model = stepped(tmp_path, optimiser, number, base, aggregate)
            assert (model["count"], list(model["variance"])) == (number, [number + 0.5] * 2)
            for stage, tensors in {"base": base, "aggregate": aggregate, "model": model}.items():
                rounds |= {f"{case}/{number}/{stage}/{name}": tensors[name] for name in SHAPES}
            base = model
    np.savez(tmp_path / "given.npz", rounds=ROUNDS, **rounds)
    command = [PYTHON, "-c", FLOWER, tmp_path / "given.npz", tmp_path / "theirs.npz", *CASES]
    subprocess.run(command, check=True, env=os.environ | {"FLWR_TELEMETRY_ENABLED": "0"})
    theirs = np.load(tmp_path / "theirs.npz")
    assert len(theirs) == len(CASES) * ROUNDS * len(SHAPES)
    for key in theirs:
        np.testing.assert_allclose(rounds[key], theirs[key], rtol=0, atol=1e-6, err_msg=key)


@pytest.mark.parametrize("name", SERVER_OPTIMISERS)
def test_extreme_aggregates_saturate(tmp_path, name):
    optimiser, largest = replace(SERVER_OPTIMISERS[name], eta=1000, tau=1e-12), np.finfo(np.float32).max
    base = model_of(lambda _, shape: np.full(shape, -largest))
    for number in range(1, 5):
        aggregate = model_of(lambda _, shape: np.full(shape, largest * (-1) ** (number + 1)))  # noqa: B023
        base = stepped(tmp_path, optimiser, number, base, aggregate)  # parsing refuses what is not finite
        moments = parse((tmp_path / f"moments{number}").read_bytes(), Step(optimiser, MODEL, base, base).table)
        assert moments["steps"] == number
        assert "second" not in moments or moments["second"].min() >= 0
