"""FedAvg as a Flower app, run by its simulation engine. Runs under Flower's Python.

    python -m benchmarks.flower_app EXERCISE.json

A client is in plain PyTorch, as a user of Flower would write it; or it trains and measures with `bflnode.fl`, so that
only the engines differ.
"""

import os
import sys
from functools import cache
from typing import Any

import torch
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from flwr.simulation import run_simulation
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.models.inference import repeatable_torch
from bflnode.fl.simulation.population import Population
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.local import measure
from bflnode.fl.train.trainer import fit

from . import plain
from .exercise import Exercise

VARIABLE = "BENCHMARK_BFLNODE_EXERCISE"
"""Tells workers of the simulation where it is."""

client = ClientApp()
server = ServerApp()


@cache
def exercise() -> Exercise:
    return Exercise.read(os.environ[VARIABLE])


@cache
def population() -> Population:
    """The clients: read and spread once in each worker, as Flower's examples do."""
    return exercise().clients()


@client.train()
def train(message: Message, context: Context) -> Message:
    number = int(context.node_config["partition-id"])
    learning_round = int(message.content["config"]["server-round"])
    shard = population().shard((number,))
    work = train_as_bflnode if exercise().has_own_clients else train_plainly
    state = message.content["arrays"].to_torch_state_dict()
    trained, measures = work(state, shard, exercise().seeds[learning_round - 1][number])
    metrics = MetricRecord({"num-examples": 1, **measures})  # clients count equally
    return Message(content=RecordDict({"arrays": ArrayRecord(trained), "metrics": metrics}), reply_to=message)


State = dict[str, torch.Tensor]


def train_as_bflnode(state: State, shard: Shard, seed: int) -> tuple[State, dict[str, float]]:
    config = TrainingConfig(**exercise().training, seed=seed)
    with repeatable_torch(1):
        classifier = exercise().architecture.build()
        classifier.load_state_dict(state)
        classifier.to(exercise().device)
        received = measure(classifier, shard.test).accuracy
        fit(classifier, shard.train, config)
        post = measure(classifier, shard.test).accuracy
    return classifier.cpu().state_dict(), {"received": received, "post": post}


def train_plainly(state: State, shard: Shard, seed: int) -> tuple[State, dict[str, float]]:
    """The same work with torch's own loader, optimiser and pooling; batches are drawn in another order."""
    training, device = exercise().training, exercise().device
    network = plain.network(exercise().architecture)
    network.load_state_dict(state)
    network.to(device)
    generator = torch.Generator().manual_seed(seed)
    loader = DataLoader(in_torch(shard.train), training["batch_size"], shuffle=True, generator=generator)
    tested = DataLoader(in_torch(shard.test), training["batch_size"])
    received = plain_accuracy(network, tested)
    optimiser = torch.optim.Adam(network.parameters(), training["learning_rate"])
    for _ in range(training["epochs"]):
        for inputs, labels in loader:
            network.train(len(labels) > 1)  # BatchNorm can't normalise a single sample
            optimiser.zero_grad()
            nn.functional.cross_entropy(network(inputs.to(device)), labels.to(device)).backward()
            optimiser.step()
    post = plain_accuracy(network, tested)
    return network.cpu().state_dict(), {"received": received, "post": post}


def in_torch(data: LabelledData) -> TensorDataset:
    return TensorDataset(*plain.in_torch(data))


def plain_accuracy(network: nn.Module, loader: "DataLoader[Any]") -> float:
    device = exercise().device
    hits = sum(plain.hits(network, inputs.to(device), labels.to(device)) for inputs, labels in loader)
    return hits / len(loader.dataset)


@server.main()
def main(grid: Grid, context: Context) -> None:  # noqa: ARG001 - Flower's interface
    def report(learning_round: int, arrays: ArrayRecord) -> None:  # noqa: ARG001 - Flower's interface
        if learning_round:
            exercise().end_round(learning_round)

    rounds = len(exercise().seeds)
    strategy = FedAvg(fraction_evaluate=0.0)  # clients measure where they train: no second exchange of messages
    initial = ArrayRecord(exercise().initial_state())
    result = strategy.start(grid, initial, num_rounds=rounds, evaluate_fn=report)
    last = result.train_metrics_clientapp[rounds]
    exercise().finish(last["received"], last["post"])


if __name__ == "__main__":
    os.environ[VARIABLE] = sys.argv[1]
    torch.set_num_threads(1)
    # The module by its name: workers import it once, and keep what it caches between clients.
    from benchmarks import flower_app

    workers, gpus = exercise().workers, float(exercise().device != "cpu")
    run_simulation(
        server_app=flower_app.server,
        client_app=flower_app.client,
        num_supernodes=len(exercise().seeds[0]),
        backend_config={
            "init_args": {"num_cpus": workers, "num_gpus": gpus},
            "client_resources": {"num_cpus": 1, "num_gpus": gpus / workers},
        },
    )
