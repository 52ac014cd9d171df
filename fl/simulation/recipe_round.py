"""A simulated client's learning round with a recipe: the counterpart of `client_round.ClientRunner`."""

import io
import json
import tempfile
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from math import nan
from pathlib import Path
from time import perf_counter

from bflnode.fl.data.manifest import RecipeSpec
from bflnode.fl.methods.baselines import LocalOnly
from bflnode.fl.recipes.installation import Installation, RecipeConfig, RecipeError
from bflnode.fl.recipes.learner import RecipeLearner, recipe_learner, stop_processes
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.train.momentum import looked_ahead, share_of_last_round

from .client_round import MODELS_REMEMBERED, NO_TENSORS, ClientJob, ClientResult, read_tensors, write_tensors
from .population import SimulatedClients

MAX_KEPT_CLIENTS = 64
"""Further clients start a process in every round: each kept one costs a worker a socket and two children."""

_OWN_MODEL = "model"


@dataclass(frozen=True)
class RecipeCohort(SimulatedClients):
    """Clients that train with a recipe.

    Attributes:
        installations: each client's. The state folder is replaced for every round.
        spec: the recipe's description.
        initial: the initial model file.
        datasets: each client's .npz or folder.
        samples: each client's number of training samples.
        global_test: a dataset for the global metrics; None if only the recipe can read the data.
        has_spare_memory: whether a client's process may stay until its next round.
    """

    installations: tuple[Installation, ...]
    spec: RecipeSpec
    initial: bytes
    datasets: tuple[Path, ...]
    samples: tuple[int, ...]
    global_test: Path | None
    has_spare_memory: Callable[[], bool] = lambda: False

    def sample_count(self, client: int) -> int:
        """A client's number of training samples."""
        return self.samples[client]


def client_installations(installation: Installation, clients: int) -> tuple[Installation, ...]:
    """An installation for each client, with the settings by which a Flower client selects its partition."""
    settings = ({"partition-id": client, "num-partitions": clients} for client in range(clients))
    return tuple(
        replace(installation, node_config=json.dumps(own), client=str(own["partition-id"])) for own in settings
    )


class RecipePlayer:
    """Plays rounds. As on a network, each client has its own process, because a recipe may cache data in a global.

    A client's files, including the recipe's state folder, travel as a zip archive in `kept`. So they are part of the
    checkpoint, and results depend neither on the worker nor on interruptions.
    """

    def __init__(self, cohort: RecipeCohort) -> None:
        self._cohort = cohort
        self._global_metrics: dict[bytes, Metrics] = {}

    def play_all(self, jobs: Sequence[ClientJob]) -> list[ClientResult]:
        """Play the jobs in turn; raises `RecipeError`."""
        results = []
        for job in jobs:
            with tempfile.TemporaryDirectory(dir=self._cohort.installations[0].state) as folder:
                try:
                    _unpack(job.kept, Path(folder))
                    results.append(self._play(job, Path(folder)))
                except RecipeError as error:
                    message = f"client {job.owners[0]}, round {job.round}: {error}"
                    raise RecipeError(message, error.output, error.fault) from error
        return results

    def _play(self, job: ClientJob, folder: Path) -> ClientResult:
        cohort, client, config = self._cohort, job.owners[0], _config(job)
        learner = recipe_learner(replace(cohort.installations[client], state=str(folder / "state")), cohort.spec)
        data, own_model, is_local = cohort.datasets[client], folder / _OWN_MODEL, isinstance(job.method, LocalOnly)
        model = own_model.read_bytes() if own_model.exists() else job.received
        start = read_tensors(model)
        received = learner.measure(start, data, config)
        if momentum := getattr(job.method, "momentum", 0.0):
            for earlier in list(folder.glob("received-*")):
                if earlier.name == f"received-{job.round - 1}":
                    share = share_of_last_round(momentum, job.round)
                    start = looked_ahead(start, read_tensors(earlier.read_bytes()), share, cohort.spec.statistics)
                earlier.unlink()
            (folder / f"received-{job.round}").write_bytes(model)
        started = perf_counter()
        trained, training = learner.train(start, data, config)
        seconds = perf_counter() - started
        post = learner.measure(trained, data, config)
        if is_local:
            own_model.write_bytes(write_tensors(trained))
        kept = _pack(folder)
        self._release(learner.installation, may_stay=client < MAX_KEPT_CLIENTS)
        general = self._evaluate_globally(learner, model, config) if job.measures_global else {}
        return ClientResult(
            sent=NO_TENSORS if is_local else write_tensors(trained),
            kept=kept,
            samples=cohort.samples[client],
            histogram=(cohort.samples[client],),
            received_accuracies=(received.get("accuracy", nan),),
            post_accuracies=(post.get("accuracy", nan),),
            global_accuracy=general.get("accuracy"),
            loss=training.get("loss", nan),
            seconds=seconds,
            device=config.device,
            metrics={"received": received, "training": training, "post": post, "global": general},
        )

    def _evaluate_globally(self, learner: RecipeLearner, model: bytes, config: RecipeConfig) -> Metrics:
        """Evaluate a model once, with settings and state that do not depend on the client that asks first."""
        if self._cohort.global_test is None:
            return {}
        key = sha256(model).digest() + str(config.round).encode()
        if key not in self._global_metrics:
            if len(self._global_metrics) >= MODELS_REMEMBERED:
                self._global_metrics.clear()
            neutral = replace(
                self._cohort.installations[0], state=f"{learner.installation.state}-global", client="global"
            )
            self._global_metrics[key] = replace(learner, installation=neutral).measure(
                read_tensors(model), self._cohort.global_test, replace(config, seed=0)
            )
            self._release(neutral)
        return self._global_metrics[key]

    def _release(self, installation: Installation, *, may_stay: bool = True) -> None:
        if not (may_stay and self._cohort.has_spare_memory()):
            stop_processes(installation.log, installation.client)


def local_model(kept: bytes) -> bytes:
    """The model in the archive of a client that trains alone. The archive itself varies with its files' times."""
    with zipfile.ZipFile(io.BytesIO(kept)) as archive:
        return archive.read(_OWN_MODEL)


def _config(job: ClientJob) -> RecipeConfig:
    own = job.config
    return RecipeConfig(job.round, own.epochs, own.batch_size, own.learning_rate, own.seed, own.device)


def _pack(folder: Path) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", strict_timestamps=False) as archive:
        for path in sorted(folder.rglob("*")):
            archive.write(path, path.relative_to(folder))
    return content.getvalue()


def _unpack(kept: bytes, folder: Path) -> None:
    if kept == NO_TENSORS:
        return
    try:
        with zipfile.ZipFile(io.BytesIO(kept)) as archive:
            archive.extractall(folder)
    except zipfile.BadZipFile as error:
        raise RecipeError("its stored state is damaged: remove the folder of this run to restart it") from error
