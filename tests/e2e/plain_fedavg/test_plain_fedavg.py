"""An own model on real nodes gets the weights that plain PyTorch and a hand-written FedAvg give on the same batches.

A fixed sample of the cases runs by default. FEDAVG_CASES=all runs all, and FEDAVG_CASES=ema,detector those named.
"""

import os
import re
import shutil
import tomllib
from collections.abc import Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass, field
from multiprocessing import get_context
from pathlib import Path

import numpy as np
import pytest

from tests.e2e.plain_fedavg.network import Network
from tests.e2e.plain_fedavg.recipes.site_samples import LOG_VARIABLE
from tests.e2e.plain_fedavg.reference import SEED, Job, federated_averaging
from tests.installation import ROOT
from tests.ready_python import RECIPE_IMPORTS, starting_at_once

RECIPES = Path(__file__).with_name("recipes")

TOLERANCE = 1e-4
"""For any value. It allows for other orders of float32 sums, and is a two-hundredth of one step of Adam."""


@dataclass(frozen=True)
class Case:
    """One task.

    Attributes:
        recipe: a file in `recipes/`.
        library: a slow import, which the recipe's processes share by forking.
        uses_defaults: whether the task goes without the manual's settings. It is then screened.
        draws_batches: whether the recipe makes its own batches, which need no replay.
        initial_seed: of the reference's initial weights.
        site_settings: the nodes' settings under `[training]`.
    """

    recipe: str
    library: str = ""
    batch_size: int = 4
    uses_defaults: bool = False
    draws_batches: bool = False
    initial_seed: int = SEED
    site_settings: dict = field(default_factory=dict)


CASES = {
    "classifier": Case("classifier"),
    "absent-class": Case("absent_class"),
    "ema": Case("ema"),
    "frozen-copy": Case("frozen_copy", initial_seed=0),
    "batch-of-one": Case("batch_norm", batch_size=1),
    "batch-norm-defaults": Case("batch_norm", uses_defaults=True),
    "recommender-defaults": Case("recommender", uses_defaults=True),
    "tied-weights": Case("tied_weights"),
    "detector": Case("detector", "torchvision"),
    "graph-network": Case("graph_network", "torch_geometric"),
    "epoch-schedule": Case("epoch_schedule"),
    "step-schedule": Case("step_schedule"),
    "lightning-schedule": Case("lightning_schedule", "lightning"),
    "lightning-manual": Case("lightning_manual", "lightning"),
    "data-loader": Case("data_loader", draws_batches=True),
    "own-loop": Case("own_loop", draws_batches=True),
    "hugging-face-trainer": Case("hugging_face_trainer", "transformers.trainer", draws_batches=True),
    "loader-workers": Case("open_file", site_settings={"loader_workers": 2}),
    "bfloat16": Case("lightning_manual", "lightning", site_settings={"precision": "bfloat16"}),
}

SAMPLE = ("classifier", "ema", "batch-of-one", "recommender-defaults", "epoch-schedule", "own-loop", "bfloat16")


def chosen_cases() -> list[str]:
    choice = os.environ.get("FEDAVG_CASES", ",".join(SAMPLE))
    if choice == "all":  # `make test-geometric` has the environment for the graph network
        return [name for name in CASES if name != "graph-network"]
    return choice.split(",")


def documented_settings() -> dict:
    """The manual's settings for plain FedAvg."""
    section = (ROOT / "docs/reference/recipes.md").read_text().partition("## Differences from plain PyTorch")[2]
    return tomllib.loads(re.findall(r"```toml\n(.*?)```", section, re.DOTALL)[0])


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    libraries = sorted({CASES[name].library for name in chosen_cases()} - {""})
    folder = tmp_path_factory.mktemp("fedavg")
    with pytest.MonkeyPatch.context() as patch, starting_at_once(*RECIPE_IMPORTS, *libraries):
        patch.setenv(LOG_VARIABLE, str(log := folder / "batches.jsonl"))
        network = Network(folder, log)
        with network.testnet:
            yield network


@pytest.fixture(scope="module")
def plain_python() -> Iterator[Executor]:
    """A new interpreter, which inherits none of this process's modules."""
    with ProcessPoolExecutor(1, get_context("spawn")) as executor:
        yield executor


@pytest.mark.parametrize("name", chosen_cases())
def test_the_delivered_model_equals_that_of_plain_fedavg(network, plain_python, tmp_path, name):
    case, recipe = CASES[name], tmp_path / name
    recipe.mkdir()
    shutil.copy(RECIPES / f"{case.recipe}.py", recipe / "recipe.py")
    shutil.copy(RECIPES / "site_samples.py", recipe)
    network.configure(case.site_settings)
    settings = {} if case.uses_defaults else documented_settings()

    delivered = network.train(recipe, batch_size=case.batch_size, **settings)

    job = Job(
        recipe,
        network.sites(None if case.draws_batches else case.batch_size),
        case.initial_seed,
        case.batch_size,
        is_bfloat16=case.site_settings.get("precision") == "bfloat16",
        has_median_statistics=case.uses_defaults,
    )
    initial, expected = plain_python.submit(federated_averaging, job).result()
    assert layout(delivered) == layout(expected)
    errors, changes = differences(delivered, expected), differences(initial, expected)
    print(f"{name}: largest difference {max(errors.values()):.1e}, largest change {max(changes.values()):.1e}")
    assert {tensor: error for tensor, error in errors.items() if not error <= TOLERANCE} == {}
    assert np.median(list(changes.values())) > 10 * TOLERANCE, "training must move the model for the test to see it"


def layout(state: dict) -> dict:
    return {name: (array.dtype, array.shape) for name, array in state.items()}


def differences(first: dict, second: dict) -> dict[str, float]:
    return {name: float(np.abs(first[name] - second[name]).max()) for name in second}
