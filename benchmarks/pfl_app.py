"""FedAvg in pfl-research's simulator. Runs under a Python that has it.

python -m benchmarks.pfl_app EXERCISE.json
"""

import os
import sys
from functools import partial
from itertools import chain, product, repeat
from typing import Any

import torch
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm.base import NNAlgorithmParams
from pfl.algorithm.federated_averaging import FederatedAveraging
from pfl.algorithm.fedprox import FedProx, FedProxParams
from pfl.callback.base import TrainingProcessCallback
from pfl.data.dataset import Dataset
from pfl.data.federated_dataset import FederatedDataset
from pfl.hyperparam.base import NNEvalHyperParams, NNTrainHyperParams
from pfl.metrics import Metrics, Weighted, user_average
from pfl.model.pytorch import PyTorchModel
from torch import nn

from .exercise import Exercise
from .plain import hits, in_torch, network, shuffled


class Client(Dataset):
    """A client in a round: pfl's own data set has the same batches in each epoch."""

    def __init__(self, train: tuple[torch.Tensor, ...], test: Dataset, seed: int) -> None:
        super().__init__(train)
        self.test = test
        self._generator = torch.Generator().manual_seed(seed)

    def iter(self, batch_size: int) -> Any:
        return shuffled(self.raw_data, batch_size, self._generator)


class Measured(PyTorchModel):
    """Measures on a client's test data, where pfl takes what it trains on."""

    def evaluate(self, dataset: Client, *arguments: Any, **settings: Any) -> Metrics:
        return super().evaluate(dataset.test, *arguments, **settings)


class Network(nn.Module):
    def __init__(self, inner: nn.Module) -> None:
        super().__init__()
        self.inner = inner

    def loss(self, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        self.inner.train(len(labels) > 1)  # BatchNorm can't normalise a single sample
        return nn.functional.cross_entropy(self.inner(inputs), labels)

    def metrics(self, inputs: torch.Tensor, labels: torch.Tensor) -> dict[str, Any]:
        return {"accuracy": (Weighted(hits(self.inner, inputs, labels), len(labels)), user_average)}


class Report(TrainingProcessCallback):
    """Says that a round has ended, and keeps its accuracies."""

    def __init__(self, exercise: Exercise) -> None:
        self.exercise = exercise
        self.found: dict[str, float] = {}

    def after_central_iteration(
        self, aggregate_metrics: Metrics, _model: PyTorchModel, *, central_iteration: int
    ) -> tuple[bool, Metrics]:
        values = {str(name): value.overall_value for name, value in aggregate_metrics if "accuracy" in str(name)}
        received, post = (
            next(value for name, value in values.items() if ("after" in name) == is_after) for is_after in (False, True)
        )
        self.found = {"received": received, "post": post}
        self.exercise.end_round(central_iteration + 1)
        return False, Metrics()


def learn(
    exercise: Exercise, *, mu: float | None = None, momentum: float = 0.0, inner: nn.Module | None = None
) -> nn.Module:
    """The global model after FedAvg with this server momentum, or with `mu` after FedProx."""
    os.environ["PFL_PYTORCH_DEVICE"] = exercise.device
    population, training, seeds = exercise.clients(), exercise.training, exercise.seeds
    rounds, count = len(seeds), len(seeds[0])
    shards = [population.shard((client,)) for client in range(count)]
    data = [
        (in_torch(shard.train, exercise.device), Dataset(in_torch(shard.test, exercise.device))) for shard in shards
    ]
    if inner is None:
        inner = network(exercise.architecture)
        inner.load_state_dict(exercise.initial_state())
    local = partial(torch.optim.Adam, fused=True) if exercise.optimiser == "adam" else torch.optim.SGD
    model = Measured(Network(inner), local, torch.optim.SGD(inner.parameters(), lr=1.0, momentum=momentum))

    # pfl draws one user after the other; these are all clients, round by round.
    turns = chain(product(range(rounds), range(count)), repeat((0, 0)))
    training_data = FederatedDataset(lambda turn: Client(*data[turn[1]], seeds[turn[0]][turn[1]]), partial(next, turns))
    report = Report(exercise)
    parameters = NNAlgorithmParams if mu is None else partial(FedProxParams, mu=mu)
    (FederatedAveraging() if mu is None else FedProx()).run(
        parameters(
            central_num_iterations=rounds, evaluation_frequency=1, train_cohort_size=count, val_cohort_size=None
        ),
        SimulatedBackend(training_data, training_data),
        model,
        NNTrainHyperParams(
            local_num_epochs=training["epochs"],
            local_learning_rate=training["learning_rate"],
            local_batch_size=training["batch_size"],
        ),
        NNEvalHyperParams(local_batch_size=None),
        [report],
    )
    exercise.finish(**report.found)
    return inner


if __name__ == "__main__":
    torch.set_num_threads(1)
    learn(Exercise.read(sys.argv[1]))
