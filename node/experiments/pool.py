"""Where clients of an experiment train: in this process, in several of this machine, or on a Ray cluster.

Every pool takes jobs as they come and gives results in the order of the jobs, with a few groups of them under way:
memory is bounded by the workers, not by the clients. Results are the same on each of them. torch is imported when one
is made.
"""

import logging
import math
import multiprocessing
import os
import signal
import socket
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from concurrent import futures
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from itertools import chain
from multiprocessing.connection import wait
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, Self

from bflnode.fl import torch_setup
from bflnode.fl.simulation.rule_file import loaded_rule_modules
from bflnode.fl.simulation.rule_pickling import send_cached_functions_by_value
from bflnode.fl.support.devices import VISIBLE_VARIABLE, make_gpu_checks_fork_safe, visible_gpus

from .file import ExperimentError
from .gpu_child import in_child

if TYPE_CHECKING:
    from multiprocessing.sharedctypes import Synchronized

    from bflnode.fl.simulation.client_round import ClientJob, ClientResult, ClientRunner
    from bflnode.fl.simulation.population import SimulatedClients
    from bflnode.fl.simulation.recipe_round import RecipePlayer

_log = logging.getLogger(__name__)

JOBS_AHEAD = 2
"""Groups of jobs under way for each worker: one that is done, one that waits."""

LIVENESS_INTERVAL_S = 0.5
"""Between two checks that all worker processes are alive."""

LOCAL_RAY = "local"

REACH_TIMEOUT_S = 10.0
"""To connect to a Ray cluster: a machine that is there answers within a second, also far away."""


class Pool(Protocol):
    """Workers that play clients' rounds."""

    def play(self, jobs: "Iterable[ClientJob]") -> "Iterator[ClientResult]":
        """Play jobs; results come in the order of the jobs."""

    def close(self) -> None:
        """End the workers, also those that are busy."""
        return

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class InProcessPool(Pool):
    """Runs the clients' jobs sequentially in the calling process, with one torch thread."""

    def __init__(self, population: "SimulatedClients") -> None:
        torch_setup.set_threads(1)
        self._player = _player_for(population)

    def play(self, jobs: "Iterable[ClientJob]") -> "Iterator[ClientResult]":
        """Play one group after the other."""
        from bflnode.fl.simulation.client_round import in_groups

        return chain.from_iterable(map(self._player.play_all, in_groups(jobs)))


class ProcessPool(Pool):
    """Processes forked from this one: torch and the data are there once, in memory that all of them share.

    The processes take the machine's GPUs in turn.
    """

    def __init__(self, population: "SimulatedClients", workers: int, device: str = "auto") -> None:
        make_gpu_checks_fork_safe()
        torch_setup.preload()
        self._workers = workers
        self._others = set(multiprocessing.active_children())
        context, gpus = multiprocessing.get_context("fork"), () if device == "cpu" else visible_gpus()
        started = context.Value("i", 0) if len(gpus) > 1 else None
        self._executor = ProcessPoolExecutor(
            workers, context, initializer=_start_worker, initargs=(population, gpus, started)
        )

    def play(self, jobs: "Iterable[ClientJob]") -> "Iterator[ClientResult]":
        """Play jobs on all processes."""
        from bflnode.fl.simulation.client_round import in_groups

        waiting: deque[Future[list[ClientResult]]] = deque()
        try:
            for group in in_groups(jobs):
                waiting.append(self._executor.submit(_play, group))
                if len(waiting) >= JOBS_AHEAD * self._workers:
                    yield from self._result(waiting.popleft())
            while waiting:
                yield from self._result(waiting.popleft())
        except BrokenProcessPool as error:
            raise ExperimentError(
                "a worker process was killed, perhaps for lack of memory: continue with `bflnode experiment resume` "
                "and fewer --jobs"
            ) from error

    def _result(self, future: "Future[list[ClientResult]]") -> "list[ClientResult]":
        """Wait for a job. The executor misses the death of a worker that has sent only a part of its result."""
        while not futures.wait([future], LIVENESS_INTERVAL_S).done:
            if wait([process.sentinel for process in list(self._executor._processes.values())], 0):
                raise BrokenProcessPool
        return future.result()

    def close(self) -> None:
        """End the processes; what they are doing is lost."""
        for process in set(multiprocessing.active_children()) - self._others:
            process.terminate()
        # While this process can write to the pipe, the executor waits for ever for the rest of a half-sent result.
        self._executor._result_queue._writer.close()  # type: ignore[attr-defined]
        self._executor.shutdown(cancel_futures=True)


class RayPool(Pool):
    """Actors on a Ray cluster; the data goes to each machine once."""

    def __init__(self, population: "SimulatedClients", workers: int, address: str, device: str = "auto") -> None:
        ray = _import_ray()
        local = address == LOCAL_RAY
        # A cluster obeys whoever reaches it: by itself Ray would open the one it starts to the machine's network.
        alone: dict[str, Any] = {"num_cpus": workers, "_node_ip_address": "127.0.0.1"}
        places = alone if local else {"address": address}
        _require_reachable(address)
        if local:
            _prevent_metadata_queries()
        try:
            ray.init(**places, log_to_driver=False, include_dashboard=False if local else None, logging_level="error")
        except Exception as error:  # a bare one where Ray starts too slowly
            raise ExperimentError(f"no Ray cluster at {address}: {error}; start one, or use --ray local") from error
        self._ray = ray
        for module in loaded_rule_modules():
            ray.cloudpickle.register_pickle_by_value(module)
        send_cached_functions_by_value(loaded_rule_modules())
        shared = ray.put(population)
        gpus = 0 if device == "cpu" else int(ray.cluster_resources().get("GPU", 0))
        actor = ray.remote(**_actor_resources(workers, gpus))(_RayPlayer)
        self._actors = [actor.remote(shared) for _ in range(workers)]

    def play(self, jobs: "Iterable[ClientJob]") -> "Iterator[ClientResult]":
        """Play jobs on all actors; what one had that is lost, the others play again.

        Raises:
            ExperimentError: all of them are lost.
        """
        from bflnode.fl.simulation.client_round import in_groups

        groups, next_place = enumerate(in_groups(jobs)), 0
        idle, lost = deque(self._actors), deque[tuple[int, Any]]()
        running: dict[Any, tuple[Any, int, Any]] = {}
        found: dict[int, list[ClientResult]] = {}
        while True:
            while idle:
                has_room = len(running) + len(found) < JOBS_AHEAD * len(self._actors)
                taken = lost.popleft() if lost else next(groups, None) if has_room else None
                if taken is None:
                    break
                actor = idle.popleft()
                running[actor.play.remote(taken[1])] = (actor, *taken)
            if not running:
                return
            for reference in self._ray.wait(list(running))[0]:
                actor, place, group = running.pop(reference)
                try:
                    found[place] = self._ray.get(reference)
                    idle.append(actor)
                except self._ray.exceptions.RayTaskError as error:
                    raise error.cause from error
                except self._ray.exceptions.RayError as error:
                    self._leave_out(actor, error)
                    lost.append((place, group))
            while next_place in found:
                yield from found.pop(next_place)
                next_place += 1

    def close(self) -> None:
        """Leave the cluster, which ends the actors."""
        self._ray.shutdown()

    def _leave_out(self, actor: Any, error: Exception) -> None:
        self._actors.remove(actor)
        if not self._actors:
            raise ExperimentError(
                f"all workers of the Ray cluster were lost ({error}): `bflnode experiment resume` continues"
            ) from error
        _log.warning("a worker of the Ray cluster was lost, %d remain: %s", len(self._actors), error)


def make_pool(population: "SimulatedClients", workers: int, ray_address: str | None, device: str = "auto") -> Pool:
    """The pool for so many workers.

    Raises:
        ExperimentError: Ray is wanted and not installed, or not there.
    """
    if ray_address is not None:
        return RayPool(population, workers, ray_address, device)
    if workers > 1 and device != "cpu" and torch_setup.has_used_gpu():
        _log.warning("continuing with --jobs 1: this process has used the GPU, so processes forked from it cannot")
    elif workers > 1:
        try:
            in_child(lambda _: torch_setup.start_autograd(), print)
            return ProcessPool(population, workers, device)
        except (OSError, NotImplementedError) as error:
            _log.warning("continuing with --jobs 1: worker processes need a writable /dev/shm and pipes (%s)", error)
        except RuntimeError as error:
            _log.warning("continuing with --jobs 1: processes forked from this one cannot train (%s)", error)
    return InProcessPool(population)


def _prevent_metadata_queries() -> None:
    """Without this file a Ray head queries cloud metadata addresses, even with usage statistics disabled."""
    path = Path("~/ray_bootstrap_config.yaml")
    try:
        if not (path := path.expanduser()).exists():
            path.write_text("{}")
    except (OSError, RuntimeError) as error:
        raise ExperimentError(
            f"cannot write {path}, without which Ray queries cloud metadata addresses ({error}): set HOME to a "
            "writable folder, or use --jobs without --ray"
        ) from error


def _actor_resources(workers: int, gpus: int) -> dict[str, float]:
    """One CPU per actor, or else the largest share of a GPU with which all actors fit.

    Ray assigns a card only to an actor that requests one. Such an actor reserves no CPU: it would wait for ever if the
    machines with GPUs had too few. Ray counts resources in units of 1/10,000.
    """
    if not gpus:
        return {"num_cpus": 1}
    return {"num_cpus": 0, "num_gpus": 10_000 // math.ceil(workers / gpus) / 10_000}


def _player_for(cohort: "SimulatedClients") -> "ClientRunner | RecipePlayer":
    from bflnode.fl.simulation.client_round import ClientRunner
    from bflnode.fl.simulation.module_round import ModulePlayer, ModulePopulation
    from bflnode.fl.simulation.population import Population
    from bflnode.fl.simulation.recipe_round import RecipeCohort, RecipePlayer

    if isinstance(cohort, ModulePopulation):
        return ModulePlayer(cohort)
    if isinstance(cohort, RecipeCohort):
        return RecipePlayer(cohort)
    assert isinstance(cohort, Population), "there is no other kind of cohort"
    return ClientRunner(cohort)


def _require_reachable(address: str) -> None:
    """Refuse an address where nothing listens: Ray itself tries for minutes."""
    host, separator, port = address.removeprefix("ray://").rpartition(":")
    if not separator or not port.isdecimal():
        return
    try:
        socket.create_connection((host.strip("[]"), int(port)), REACH_TIMEOUT_S).close()
    except (OSError, OverflowError) as error:
        raise ExperimentError(f"no Ray cluster at {address}: {error}; start one, or use --ray local") from error


class _RayPlayer:
    """The actor on a Ray worker."""

    def __init__(self, population: "SimulatedClients") -> None:
        torch_setup.set_threads(1)
        self._player = _player_for(population)

    def play(self, group: "Sequence[ClientJob]") -> "list[ClientResult]":
        return self._player.play_all(group)


_player: "ClientRunner | RecipePlayer | None" = None
"""In a forked worker: plays the jobs it is given."""


def _start_worker(
    population: "SimulatedClients", gpus: Sequence[str] = (), started: "Synchronized[int] | None" = None
) -> None:
    """Begin as a forked worker: leave Ctrl-C to the parent, end at SIGTERM, and with the parent, however it dies."""
    global _player
    if started is not None:
        with started.get_lock():
            os.environ[VISIBLE_VARIABLE] = gpus[started.value % len(gpus)]
            started.value += 1
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    torch_setup.set_threads(1)
    _player = _player_for(population)


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None, "a worker has a parent"
    wait([parent.sentinel])
    os._exit(1)


def _play(group: "Sequence[ClientJob]") -> "list[ClientResult]":
    assert _player is not None, "workers begin with _start_worker"
    return _player.play_all(group)


def _import_ray() -> Any:
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")  # it reports to its makers otherwise
    try:
        import ray
    except ImportError as error:
        raise ExperimentError(
            "Ray is not installed: pip install 'bflnode[ray]', or use --jobs without --ray"
        ) from error
    return ray
