"""FedAvg and other methods with PFLlib's clients and servers, which run from a clone of its repository.

python -m benchmarks.pfllib_app EXERCISE.json CLONE

Only the loop over rounds is ours, so that all sides do the same work. PFLlib reads a client's data from its file for
each use. Its loader is kept, but draws bflnode's batches, the last short one included.
"""

import sys
import tempfile
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import chdir, suppress
from importlib import import_module
from pathlib import Path
from statistics import fmean
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch.utils.data import DataLoader

from . import plain
from .exercise import Exercise

SERVERS = {
    "fedavg": ("serveravg", "FedAvg"),
    "fedprox": ("serverprox", "FedProx"),
    "fedper": ("serverper", "FedPer"),
    "fedrep": ("serverrep", "FedRep"),
    "ditto": ("serverditto", "Ditto"),
    "fedrod": ("serverrod", "FedROD"),
    "scaffold": ("serverscaffold", "SCAFFOLD"),
}

HEAD_EPOCHS = 3
"""bflnode's default for FedRep."""

UNUSED = (
    "few_shot random_join_ratio time_select goal algorithm save_folder_name top_cnt auto_break eval_gap global_rounds "
    "client_drop_rate train_slow_rate send_slow_rate dlg_eval dlg_gap batch_num_per_client num_new_clients "
    "fine_tuning_epoch_new learning_rate_decay"
)
"""PFLlib's options that are turned off."""


class BatchOrder:
    """bflnode's batches of one training. Its FedRep seeds the epochs after `reseeded_at` anew."""

    def __init__(self, samples: int, size: int, seed: int, reseeded_at: int | None) -> None:
        self._samples, self._size, self._seed, self._reseeded_at = samples, size, seed, reseeded_at
        self._generator, self._epochs = torch.Generator().manual_seed(seed), 0

    def __len__(self) -> int:
        return len(range(0, self._samples, self._size))

    def __iter__(self) -> Iterator[list[int]]:
        if self._epochs == self._reseeded_at:
            self._generator.manual_seed(self._seed + 1)
        self._epochs += 1
        for batch in torch.randperm(self._samples, generator=self._generator).split(self._size):
            yield batch.tolist()


def learn(
    exercise: Exercise,
    clone: Path,
    method: str = "fedavg",
    *,
    weighs_samples: bool = False,
    drawn: Sequence[Sequence[int]] = (),
    **options: float,
) -> Any:
    """PFLlib's server after the last round. `drawn` has the clients of each round, if not all take part."""
    sys.path.append(str(clone.absolute() / "system"))
    for name in ("h5py", "matplotlib", "matplotlib.pyplot"):  # only for its result files and plots
        with suppress(ImportError):
            import_module(name)
        sys.modules.setdefault(name, ModuleType(name))
    with tempfile.TemporaryDirectory(prefix="bflnode-pfllib-") as folder, chdir(write_clients(exercise, Path(folder))):
        server = make_server(exercise, method, options)
        for client in server.clients:
            client.train_samples = client.train_samples if weighs_samples else 1
        for number, seeds in enumerate(exercise.seeds):
            server.selected_clients = [server.clients[one] for one in drawn[number]] if drawn else server.clients
            server.num_join_clients = server.current_num_join_clients = len(server.selected_clients)
            server.send_models()
            accuracies = [train(client, exercise, seeds[client.id], method) for client in server.selected_clients]
            server.receive_models()
            server.aggregate_parameters()
            exercise.end_round(number + 1)
    exercise.finish(*map(fmean, zip(*accuracies, strict=True)))
    return server


def write_clients(exercise: Exercise, top: Path) -> Path:
    """Write the data in PFLlib's layout, and return the folder from which it finds them."""
    population = exercise.clients()
    for client in range(len(exercise.seeds[0])):
        shard = population.shard((client,))
        for split, data in (("train", shard.train), ("test", shard.test)):
            (folder := top / "dataset" / "exercise" / split).mkdir(parents=True, exist_ok=True)
            inputs, labels = plain.in_torch(data)
            np.savez(folder / f"{client}.npz", data=np.array({"x": inputs.numpy(), "y": labels.numpy()}))
    (top / "system").mkdir()
    return top / "system"


def make_server(exercise: Exercise, method: str, options: dict[str, float]) -> Any:
    network, training = plain.network(exercise.architecture), exercise.training
    network.load_state_dict(exercise.initial_state())
    head_epochs = HEAD_EPOCHS if method == "fedrep" else 0
    arguments = Namespace(
        model=import_module("flcore.trainmodel.models").BaseHeadSplit(*network).to(exercise.device),
        device=exercise.device,
        dataset="exercise",
        num_classes=exercise.architecture.classes,
        num_clients=len(exercise.seeds[0]),
        join_ratio=1,
        batch_size=training["batch_size"],
        local_learning_rate=training["learning_rate"],
        local_epochs=training["epochs"] - head_epochs,
        plocal_epochs=head_epochs or training["epochs"],
        learning_rate_decay_gamma=1,
        time_threthold=float("inf"),
        **dict.fromkeys(UNUSED.split(), 0),
        **options,
    )
    module, name = SERVERS[method]
    return getattr(import_module(f"flcore.servers.{module}"), name)(arguments, 0)


def train(client: Any, exercise: Exercise, seed: int, method: str) -> tuple[float, float]:
    """A client's round, and its accuracies before and after."""

    def loader() -> DataLoader[Any]:
        rows = type(client).load_train_data(client).dataset
        order = BatchOrder(len(rows), client.batch_size, seed, HEAD_EPOCHS if method == "fedrep" else None)
        return DataLoader(rows, batch_sampler=order)

    client.load_train_data = loader
    if method == "fedrod":  # it has counted them without the last short batch
        labels = torch.cat([labels for _, labels in loader()])
        client.sample_per_class = labels.bincount(minlength=client.num_classes).float()
    if exercise.optimiser == "adam":
        client.optimizer = torch.optim.Adam(client.model.parameters(), client.learning_rate, fused=True)
    before, count, _ = client.test_metrics()
    if method == "ditto":
        client.ptrain()
    client.train()
    return before / count, client.test_metrics()[0] / count


if __name__ == "__main__":
    torch.set_num_threads(1)
    learn(Exercise.read(sys.argv[1]), Path(sys.argv[2]))
