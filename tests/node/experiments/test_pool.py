"""Where clients train: what is refused. That results are the same everywhere is in `test_run`."""

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import pytest

from bflnode.fl.simulation import client_round
from bflnode.node.experiments import pool
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.pool import make_pool


@pytest.fixture(autouse=True)
def own_home(monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.mark.parametrize("form", ["{}:{}", "ray://{}:{}"])
def test_a_ray_cluster_where_nothing_listens_is_refused_at_once(form: str) -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = form.format(*bound.getsockname())

        with pytest.raises(ExperimentError, match=f"no Ray cluster at {address}: .*refused.*; start one, or use"):
            make_pool(None, 1, address)  # type: ignore[arg-type] - no data gets anywhere


def test_a_ray_that_starts_too_slowly_is_no_defect(monkeypatch: pytest.MonkeyPatch) -> None:
    ray = pytest.importorskip("ray")

    def start(**_settings: object) -> None:
        raise Exception("The current node timed out during startup.")

    monkeypatch.setattr(ray, "init", start)
    with pytest.raises(ExperimentError, match="no Ray cluster at local: The current node timed out"):
        make_pool(None, 1, "local")  # type: ignore[arg-type] - no data gets anywhere


class LostWorker(Exception):
    """What Ray raises for an actor whose machine is gone."""


class Cluster:
    """Stands in for Ray, without a process: actors answer when they are asked, the last to be given a job first.

    Attributes:
        played: the groups of each actor.
        dies_at: the number of the job, over all actors, at which an actor is lost with it.
    """

    def __init__(self, dies_at: set[int]) -> None:
        self.played: list[list[int]] = []
        self.dies_at = dies_at
        self.exceptions = SimpleNamespace(RayError=LostWorker, RayTaskError=ZeroDivisionError)
        self.cloudpickle = SimpleNamespace(register_pickle_by_value=lambda _: None)
        self.given = 0
        self.resources = {"CPU": 8.0}

    def cluster_resources(self) -> dict[str, float]:
        return self.resources

    def init(self, **_settings: object) -> None:
        assert os.environ["RAY_USAGE_STATS_ENABLED"] == "0"

    def put(self, value: object) -> object:
        return value

    def shutdown(self) -> None:
        pass

    def remote(self, **settings: object) -> object:
        self.requested = settings
        return lambda _player: SimpleNamespace(remote=self._actor)

    def _actor(self, _population: object) -> object:
        played: list[int] = []
        self.played.append(played)

        def play(group: list[int]) -> tuple[int, int]:
            played.append(group[0])
            self.given += 1
            return self.given, group[0]

        return SimpleNamespace(play=SimpleNamespace(remote=play))

    def wait(self, references: list[tuple[int, int]]) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
        return references[-1:], references[:-1]

    def get(self, reference: tuple[int, int]) -> list[str]:
        if reference[0] in self.dies_at:
            raise LostWorker("its machine is gone")
        return [f"result {reference[1]}"]


def play(monkeypatch: pytest.MonkeyPatch, cluster: Cluster) -> list[str]:
    monkeypatch.delenv("RAY_USAGE_STATS_ENABLED", raising=False)
    monkeypatch.setitem(sys.modules, "ray", cluster)
    monkeypatch.setattr(client_round, "in_groups", lambda jobs: ([job] for job in jobs))
    with make_pool(None, 3, "auto") as made:  # type: ignore[arg-type] - no data gets anywhere
        return list(made.play(range(20)))  # type: ignore[arg-type] - nor jobs


@pytest.mark.parametrize("dies_at", [set(), {2}, {1, 9}, {19, 20}])
def test_what_lost_workers_had_is_played_by_those_that_are_left(
    monkeypatch: pytest.MonkeyPatch, dies_at: set[int]
) -> None:
    cluster = Cluster(dies_at)

    assert play(monkeypatch, cluster) == [f"result {job}" for job in range(20)]
    assert sum(map(len, cluster.played)) == 20 + len(dies_at)


def test_a_cluster_that_lost_all_workers_says_how_to_go_on(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(
        ExperimentError, match=r"all workers .* lost \(its machine is gone\): .*experiment resume` continues"
    ):
        play(monkeypatch, Cluster({4, 7, 8}))


@pytest.mark.parametrize(
    ("workers", "gpus", "device", "share"),
    [(2, 4, "auto", 1), (3, 2, "cuda", 0.5), (6, 1, "auto", 0.1666), (2, 2, "cpu", None), (2, 0, "auto", None)],
)
def test_actors_request_a_share_of_the_gpus_with_which_all_fit(monkeypatch, workers, gpus, device, share) -> None:
    cluster = Cluster(set())
    cluster.resources["GPU"] = float(gpus)
    monkeypatch.setitem(sys.modules, "ray", cluster)

    make_pool(None, workers, "auto", device)

    assert cluster.requested == ({"num_cpus": 1} if share is None else {"num_cpus": 0, "num_gpus": share})


@pytest.mark.parametrize("existing", ["", "max_workers: 2"])
def test_a_local_ray_starts_only_with_the_file_that_prevents_metadata_queries(monkeypatch, tmp_path, existing) -> None:
    cluster, file, seen = Cluster(set()), tmp_path / "ray_bootstrap_config.yaml", []
    monkeypatch.setattr(cluster, "init", lambda **_: seen.append(file.read_text()))
    monkeypatch.setitem(sys.modules, "ray", cluster)
    if existing:
        file.write_text(existing)

    make_pool(None, 1, "local")
    monkeypatch.setenv("HOME", str(tmp_path / "missing"))
    with pytest.raises(ExperimentError, match="set HOME to a writable folder"):
        make_pool(None, 1, "local")

    assert seen == [existing or "{}"]


def test_without_shared_memory_clients_train_in_this_process(monkeypatch, caplog) -> None:
    def semaphore(*_arguments: object, **_options: object) -> None:
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("multiprocessing.synchronize.SemLock.__init__", semaphore)
    monkeypatch.setattr(pool, "_player_for", lambda _: None)

    assert isinstance(make_pool(None, 2, None), pool.InProcessPool)
    assert "writable /dev/shm" in caplog.text


def test_closing_ends_although_a_large_job_waits_in_the_pipe(monkeypatch):
    monkeypatch.setattr(pool, "_start_worker", lambda *_: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    workers = pool.ProcessPool(None, 1, "cpu")
    workers._executor.submit(int).result()
    workers._executor.submit(signal.pause)
    large = workers._executor.submit(len, bytes(2**22))
    while not large.running():  # it is then in the queue to the busy worker
        time.sleep(0.01)

    closing = threading.Thread(target=workers.close, daemon=True)
    closing.start()
    closing.join(60)
    assert not closing.is_alive()


@pytest.mark.slow
def test_closing_ends_although_a_worker_has_sent_only_part_of_a_result():
    program = """
import os, signal, time
from multiprocessing.connection import Connection
from bflnode.node.experiments import pool

def send_half(connection, data):
    os.write(connection.fileno(), data[:-1])
    os.write(signalling, b"!")
    signal.pause()

waiting, signalling = os.pipe()
pool._start_worker = lambda *_: setattr(Connection, "_send", send_half)
workers = pool.ProcessPool(None, 2, "cpu")
workers._executor.submit(int)
os.read(waiting, 1)
workers.close()
"""
    subprocess.run([sys.executable, "-P", "-c", program], check=True, timeout=120)


@pytest.mark.slow
def test_a_worker_that_is_killed_while_it_sends_a_result_ends_the_round():
    program = """
import os, signal
from multiprocessing.connection import Connection
from bflnode.fl.simulation import client_round
from bflnode.node.experiments import pool

def send_half(connection, data):
    os.write(connection.fileno(), data[:-1])
    os.kill(os.getpid(), signal.SIGKILL)

pool._start_worker = lambda *_: setattr(Connection, "_send", send_half)
pool._play, client_round.in_groups = len, iter
with pool.ProcessPool(None, 2, "cpu") as workers:
    list(workers.play([()]))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False)
    assert "ExperimentError: a worker process was killed" in done.stderr
