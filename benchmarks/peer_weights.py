"""Store the weights that PFLlib and pfl-research reach, for the tests of bflnode's baselines and example rules.

    python -m benchmarks.peer_weights CLONE_OF_PFLLIB

Run it in an environment with bflnode and pfl. All sides get the same partition, initial weights and batches. The stored
values come from PFLlib d832e76 and pfl 0.6.0; tests/node/experiments/test_peer_weights.py compares bflnode with them.
"""

import io
import sys
import tempfile
from collections.abc import Mapping
from contextlib import redirect_stdout
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import ArrayLike, NDArray
from torch import nn

from bflnode.fl.models.architectures import architecture
from bflnode.node.experiments.round import drawn_seed

from .exercise import Exercise

STORED = Path(__file__).with_name("stored") / "peer-weights.npz"

CLIENTS, SAMPLES, SEED, ROUNDS = 4, 160, 1, 3

VALUES_PER_TENSOR = 100
"""Evenly spaced, to keep the file small."""

BATCH_NORM_RECIPE = """import torch
from torch import nn

def build_model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(256, 10))
"""


@dataclass(frozen=True)
class Case:
    """A method's entry in an experiment, and the peer with its settings for the same method."""

    entry: dict[str, Any]
    peer: str
    settings: dict[str, Any] = field(default_factory=dict)
    model: str = "mlp"
    optimiser: str = "sgd"
    alpha: float = 0.5
    sample: int = 0

    @property
    def training(self) -> dict[str, float]:
        return {"epochs": 5, "batch_size": 16, "learning_rate": 0.05 if self.optimiser == "sgd" else 0.001}


UNIFORM = {"weighting": "uniform"}

CASES = {
    **{name: Case({"name": name, **UNIFORM}, "PFLlib") for name in ("fedavg", "fedper", "fedrep", "fedrod")},
    "fedavg-samples": Case({"name": "fedavg"}, "PFLlib", {"weighs_samples": True}),
    "fedper-samples": Case({"name": "fedper"}, "PFLlib", {"weighs_samples": True}),
    "fedprox": Case({"name": "fedprox", "mu": 0.1, **UNIFORM}, "PFLlib", {"mu": 0.1}),
    "ditto": Case({"name": "ditto", **UNIFORM}, "PFLlib", {"mu": 0.1}),
    "fedavg-cnn": Case({"name": "fedavg", **UNIFORM}, "PFLlib", model="cnn"),
    "fedprox-cnn": Case({"name": "fedprox", "mu": 0.1, **UNIFORM}, "PFLlib", {"mu": 0.1}, model="cnn"),
    "scaffold": Case({"name": "scaffold"}, "PFLlib", {"server_learning_rate": 1}),
    "scaffold-sampled": Case(
        {"name": "scaffold", "server_step": 1.5}, "PFLlib", {"server_learning_rate": 1.5}, sample=3
    ),
    "fedavg-adam": Case({"name": "fedavg", **UNIFORM}, "pfl", optimiser="adam"),
    "fedprox-adam": Case({"name": "fedprox", "mu": 0.1, **UNIFORM}, "pfl", {"mu": 0.1}, optimiser="adam"),
    # pfl counts clients equally, so these clients have equal sizes.
    "fedavgm": Case({"name": "fedavgm"}, "pfl", {"momentum": 0.9}, alpha=0),
    "fedavgm-batch-norm": Case({"name": "fedavgm"}, "pfl", {"momentum": 0.9}, model="batch-norm", alpha=0),
}


def sampled(tensor: ArrayLike) -> NDArray[np.float32]:
    """The stored values of a tensor."""
    values = np.asarray(tensor).ravel()
    return values[:: -(-len(values) // VALUES_PER_TENSOR)]


def exercise_of(case: Case, folder: Path) -> Exercise:
    model = f"{'mlp' if case.model == 'batch-norm' else case.model}/1x8x8/10"
    (folder / "initial").write_bytes(architecture(model).initial_weights(SEED))
    return Exercise(
        kind="digits",
        path=None,
        model=model,
        population={"clients": CLIENTS, "alpha": case.alpha, "seed": SEED, "samples": SAMPLES},
        training=case.training,
        seeds=[[drawn_seed("training", SEED, 1 + at, client) for client in range(CLIENTS)] for at in range(ROUNDS)],
        initial=str(folder / "initial"),
        results=str(folder / "results.json"),
        optimiser=case.optimiser,
    )


def pfl_weights(case: Case, exercise: Exercise) -> Mapping[str, torch.Tensor]:
    """The global model's parameters; pfl aggregates no statistics of BatchNorm."""
    from . import pfl_app

    recipe: dict[str, Any] = {}
    exec(BATCH_NORM_RECIPE, recipe)  # noqa: S102 - the text above
    inner = recipe["build_model"]() if case.model == "batch-norm" else None
    return dict(pfl_app.learn(exercise, inner=inner, **case.settings).named_parameters())


def pfllib_weights(case: Case, exercise: Exercise, clone: Path) -> Mapping[str, torch.Tensor]:
    """The shared parameters, and as `CLIENT/NAME` the personal ones, under bflnode's names."""
    from . import pfllib_app

    def named(prefix: str, module: nn.Module) -> dict[str, torch.Tensor]:
        if hasattr(module, "head"):
            return named(f"{prefix}representation.", module.base) | named(f"{prefix}decision.", module.head)
        return {prefix + name: weight for name, weight in module.named_parameters()}

    method, population = case.entry["name"], exercise.clients()
    drawn = [population.sampled(1 + at, case.sample) for at in range(ROUNDS)]
    server = pfllib_app.learn(exercise, clone, method, drawn=drawn, **case.settings)
    has_own_heads = method in ("fedper", "fedrep")
    found = named("representation." if has_own_heads else "", server.global_model)
    for client in server.clients:
        if has_own_heads:
            found |= named(f"{client.id}/decision.", client.model.head)
        elif method == "ditto":
            found |= named(f"{client.id}/own.", client.model_per)
    return found


def main(clone: Path) -> None:
    stored: dict[str, Any] = {}
    for name, case in CASES.items():
        with tempfile.TemporaryDirectory(prefix="bflnode-peers-") as folder, redirect_stdout(io.StringIO()):
            exercise = exercise_of(case, Path(folder))
            weights = pfl_weights(case, exercise) if case.peer == "pfl" else pfllib_weights(case, exercise, clone)
        stored |= {f"{name}:{key}": sampled(weight.detach()) for key, weight in weights.items()}
        print(f"{name}: {len(weights)} tensors from {case.peer}")
    np.savez_compressed(STORED, **stored)


if __name__ == "__main__":
    torch.set_num_threads(1)
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]))
