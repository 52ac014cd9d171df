"""What every test run needs: a guard against loading a module under its folder's short name, and short paths."""

import gc
import logging
import os
import pickle
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from bflnode.fl.support.devices import visible_gpus
from bflnode.fl.torch_setup import start_autograd
from tests import fork_server
from tests.forked_recipes import fork_recipes
from tests.installation import Installation, build_wheel, install_wheel
from tests.ready_python import RECIPE_IMPORTS, starting_at_once

pytest_plugins = ["tests.durations", "tests.required_tools", "tests.resuming", "tests.seeded_keys", "tests.tiers"]

if os.environ.get("https_proxy") or os.environ.get("HTTPS_PROXY"):
    os.environ["BFLNODE_P2P__PROXY"] = "none"  # tests dial made-up peers, which must not reach the machine's proxy

SHORT_NAMES = ("node", "consensus", "fl", "storage")

settings.register_profile(
    "tests", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=30, derandomize=True
)
settings.load_profile("tests")
"""How long an example takes depends on what else the machine does. `--hypothesis-profile default` tries more, others
each time."""

PORT_RANGES = range(10_100, 20_000, 2_475)
"""The first port of each test process: above those that browsers block, and below those that child processes take."""

FULL_COLLECTION_INTERVAL = 100
"""Collections of the middle generation between two full ones. Python's 10 cost the test process 2.4 % of its time."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Let `make pictures` say where they go."""
    parser.addoption("--pictures", metavar="FOLDER", help="keep pictures of a node's pages there")


def pytest_configure(config: pytest.Config) -> None:
    """Have all processes of a run share a fork server, which imports while they collect."""
    if getattr(config.option, "numprocesses", None):
        os.environ[fork_server.SHARED_VARIABLE] = fork_server.begin_fork_server()
    else:  # until all tests are imported: looking for garbage among ever more modules takes a fifth of the time
        gc.disable()
    fork_recipes()
    process = getattr(config, "workerinput", None)
    if process and process["workercount"] <= len(PORT_RANGES):
        _use_own_ports(int(process["workerid"].removeprefix("gw")))
    if process and config.args == config.getini("testpaths"):
        _begin_elsewhere(config, int(process["workerid"].removeprefix("gw")), process["workercount"])


def _use_own_ports(number: int) -> None:
    """A port stays reserved for only a minute, after which another process could take that of a stopped node."""
    from bflnode.node.testnets import folder

    folder.FIRST_PORT = PORT_RANGES[number % len(PORT_RANGES)]
    folder.LAST_PORT = folder.FIRST_PORT + PORT_RANGES.step


def _begin_elsewhere(config: pytest.Config, number: int, processes: int) -> None:
    """Let each process collect other files first: it finds the rest compiled by the others."""
    paths = sorted(path for path in (config.rootpath / "tests").iterdir() if path.is_dir() or path.match("test_*.py"))
    start = len(paths) * number // processes
    config.args = [str(path) for path in (*paths[start:], *paths[:start])]


def pytest_collection_finish(session: pytest.Session) -> None:
    """Stop when a test imported `consensus` for `bflnode.consensus`: its classes would be second copies."""
    if not visible_gpus():  # before a test exports a model, so that forks of this process can always train
        start_autograd()
    gc.freeze()  # what is imported stays
    gc.set_threshold(*gc.get_threshold()[:2], FULL_COLLECTION_INTERVAL)
    gc.enable()
    loaded = sorted(name for name in sys.modules if name.split(".", maxsplit=1)[0] in SHORT_NAMES)
    if loaded:
        raise pytest.UsageError(f"loaded under a short name, import bflnode.… instead: {', '.join(loaded)}")


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A folder of its own whose path is short enough for the sockets of a testnet below it, wherever tests run."""
    with tempfile.TemporaryDirectory(prefix="t") as folder:
        yield Path(folder)


@pytest.fixture(scope="module")
def forked_recipes() -> Iterator[None]:
    """Also fork the testnets that the module starts, and so their recipes. Not for tests of the sandbox."""
    with starting_at_once(*RECIPE_IMPORTS):
        yield


@pytest.fixture(scope="module")
def cached_baselines() -> Iterator[None]:
    """Fit a table's baseline once in this process. Every `model eval` would fit the same one again, for seconds."""
    from bflnode.fl.serving import baseline

    fit, fitted = baseline.fit_baseline, {}

    def fit_once(train, **options):
        if (key := pickle.dumps((train, options))) not in fitted:
            fitted[key] = fit(train, **options)
        return fitted[key]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(baseline, "fit_baseline", fit_once)
        yield


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel file, built from the checkout."""
    return build_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="session")
def installed_wheel(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    """The wheel in its own virtual environment: `installed_wheel.run("bflnode", "status", "--home", home)`."""
    return install_wheel(wheel, tmp_path_factory.mktemp("installed"))


@pytest.fixture(autouse=True)
def _own_log() -> Iterator[None]:
    """End with a test what it does to the log of this process: `bflnode start` sends all of it elsewhere."""
    root = logging.getLogger()
    level, handlers = root.level, tuple(root.handlers)
    yield
    if root.level != level:  # setting it visits every logger
        root.setLevel(level)
    for handler in set(root.handlers).difference(handlers):
        root.removeHandler(handler)


@pytest.fixture
def offline_hub(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Hugging Face's libraries stay offline, in this process and its children, and those get an empty cache."""
    monkeypatch.setenv("HF_HOME", str(tmp_path / "huggingface"))
    for name in ("HF_HUB_OFFLINE", "HF_DATASETS_OFFLINE"):
        monkeypatch.setenv(name, "1")
        for settings_module in filter(None, map(sys.modules.get, ("datasets.config", "huggingface_hub.constants"))):
            monkeypatch.setattr(settings_module, name, True, raising=False)
