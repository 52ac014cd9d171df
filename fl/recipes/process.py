"""A recipe's process as bflnode sees it: a verified copy, a clean environment, and requests with a deadline."""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Protocol

from .folder import recipe_digest
from .installation import Installation, RecipeConfig, RecipeError
from .runner.channel import MAX_MODELS, AnyArrays, Channel, OnSteps
from .runner.library import LIBRARY_FILE, packed_library
from .sandbox import sandboxed_python

STOP_S = 10.0
"""How long to wait for the supervisor, which needs about a second at most."""

IDLE_S = 3600.0
"""A process is reused for this long after a call. Shortly afterwards it exits, which frees a stalled task's memory."""

_INHERITED = re.compile(
    r"PATH|HOME|USER|LOGNAME|LANG|TZ|TMPDIR|LD_LIBRARY_PATH|XDG_CACHE_HOME|TORCH_HOME|SSL_CERT_(FILE|DIR)"
    r"|REQUESTS_CA_BUNDLE|WANDB_MODE|HF_(HOME|ENDPOINT|(HUB|DATASETS)_(CACHE|OFFLINE|DISABLE_\w+|\w+_TIMEOUT))"
    r"|(NVIDIA|HIP|ROCR)_VISIBLE_DEVICES|(LC|CUDA|CUBLAS|PYTORCH|RECIPE)_\w+"
)
"""The environment variables that a recipe gets. An allowlist, because secrets can have any name."""

_RUNNER = "bflnode_runner"

_MALLOC_TUNABLES = f"glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold={2**25}:glibc.malloc.trim_threshold={2**40}"
"""Training frees and allocates its gradients in every step. So the heap takes blocks up to glibc's limit, keeps its
free pages until the runner releases them, and uses transparent huge pages: that removes nearly all page faults."""

_IMPORTS_TORCH = re.compile(rb"^(from|import( [\w. ]+,)*) torch\b", re.MULTILINE)

_SETS_VARIABLES = re.compile(rb"environ(\[.*\] *=[^=]| *\|=|\.(setdefault|update|pop))|putenv|load_dotenv")


@dataclass(frozen=True, slots=True)
class RunnerStart:
    """The start of `python -u -m ARGUMENTS` in the folder `work`, with the descriptors of its input and output."""

    python: str
    arguments: tuple[str, ...]
    work: Path
    variables: Mapping[str, str]
    channel: int
    log: int


class Supervisor(Protocol):
    """The part of `subprocess.Popen` that controls a recipe's supervisor."""

    def poll(self) -> int | None:
        """The exit status, or None while it runs."""

    def terminate(self) -> None:
        """Send SIGTERM."""

    def wait(self, timeout: float) -> int | None:
        """Wait for its end, at most so many seconds."""


RECIPE_FORK: ContextVar[Callable[[RunnerStart], Supervisor | None] | None] = ContextVar("recipe_fork", default=None)
"""Starts a recipe from a `fork_server`, or returns None. A sandbox, and another Python, never come from there."""


def interpreter(python: str | Path | None) -> str:
    """The absolute path of an interpreter, given as a path, command or virtual environment; raises `RecipeError`."""
    if not python:
        return sys.executable
    found = shutil.which(Path(python) / "bin" / "python") or shutil.which(python)
    found = found or shutil.which(Path(python).absolute())  # a Path drops the "./" of a file in this directory
    if found is None:
        raise RecipeError(f"{python} is not an executable: give the Python that has the recipe's packages")
    return str(Path(found).absolute())  # resolving the link would leave the virtual environment


class RecipeProcess:
    """One running recipe, whose sandbox mounts `data`. Construction raises `RecipeError` or `OSError`."""

    def __init__(
        self, installation: Installation, config: RecipeConfig, log: BinaryIO, data: Path | None = None
    ) -> None:
        python, here = interpreter(installation.python), Path(__file__).parent
        with ExitStack() as cleanup:
            work = Path(tempfile.mkdtemp(prefix="bflnode-recipe-"))
            cleanup.callback(shutil.rmtree, work, ignore_errors=True)
            if recipe_digest(Path(installation.folder), work / "recipe", installation.digest) != installation.digest:
                raise RecipeError(
                    f"the files in {installation.folder} changed after they were approved: "
                    "restore them with `bflnode recipe add`"
                )
            (work / _RUNNER).mkdir()
            for source in (*(here / "runner").glob("*.py"), here.parent / "tensors" / "sketch.py"):
                shutil.copyfile(source, work / _RUNNER / source.name)
            if (work / "recipe" / "recipe.py").is_file():
                (work / LIBRARY_FILE).write_bytes(packed_library())
            command, variables = [python], _environment(installation, config)
            if installation.sandbox is not None:
                state, has_gpu = Path(installation.state), config.device != "cpu"
                command = sandboxed_python(
                    installation.sandbox, python, variables, work=work, state=state, data=data, has_gpu=has_gpu
                )
            ours, theirs = socket.socketpair()
            self._channel = Channel(cleanup.enter_context(ours))
            with theirs:
                arguments = (_RUNNER, str(1.1 * IDLE_S))
                start = RunnerStart(python, arguments, work, variables, theirs.fileno(), log.fileno())
                self._supervisor = _start_supervisor(command, start)
            self._cleanup = cleanup.pop_all()
        self._skips_evaluation = False
        self._used_at = time.monotonic()

    @property
    def is_ready(self) -> bool:
        """Whether it can take a request."""
        return self._supervisor.poll() is None and time.monotonic() - self._used_at < IDLE_S

    def request(
        self,
        header: dict[str, Any],
        arrays: AnyArrays,
        timeout_s: float,
        *,
        on_steps: OnSteps | None = None,
        is_piecewise: bool = False,
    ) -> tuple[dict[str, Any], AnyArrays]:
        """Send a request and wait for the response; raises as `Channel` does.

        With `is_piecewise`, the response is that of `Channel.receive_piecewise`. A recipe that skipped its last
        optional evaluation gets the model for the next one only if it asks for it.
        """
        receive = self._channel.receive_piecewise if is_piecewise else self._channel.receive

        def exchange(sent: dict[str, Any], tensors: AnyArrays) -> tuple[dict[str, Any], AnyArrays]:
            self._channel.send(sent, tensors)
            response = receive(MAX_MODELS if sent.get("function") else 1, on_steps)
            self._used_at = time.monotonic()
            return response

        self._channel.deadline = time.monotonic() + timeout_s
        if not header.get("is_optional"):
            return exchange(header, arrays)
        if self._skips_evaluation:
            response, returned = exchange({**header, "is_without_tensors": True}, {})
            if not response.get("needs_tensors"):
                return response, returned
        response, returned = exchange(header, arrays)
        self._skips_evaluation = bool(response.get("is_skipped"))
        return response, returned

    def stop(self) -> int | None:
        """End the recipe and its children. Returns the exit status, which is 0 if it was still running."""
        with self._cleanup, suppress(subprocess.TimeoutExpired):
            self._supervisor.terminate()
            self._supervisor.wait(STOP_S)
        return self._supervisor.poll()


def _start_supervisor(command: list[str], start: RunnerStart) -> Supervisor:
    fork = RECIPE_FORK.get()
    if fork and command == [sys.executable] and _may_preload_torch(start.work / "recipe") and (forked := fork(start)):
        return forked
    script = Path(__file__).with_name("supervisor.py")
    supervisor = [sys.executable, "-I", "-S", str(script), str(os.getpid()), str(start.work)]
    return subprocess.Popen(
        [*supervisor, *command, "-u", "-m", *start.arguments],
        stdin=start.channel,
        stdout=start.log,
        stderr=start.log,
        cwd=start.work,
        env=start.variables,
        start_new_session=True,
    )


def _may_preload_torch(folder: Path) -> bool:
    """Whether a recipe imports torch anyway, and sets no environment variable, which that import might read."""
    sources = [path.read_bytes() for path in folder.rglob("*.py") if path.is_file()]
    return any(map(_IMPORTS_TORCH.search, sources)) and not any(map(_SETS_VARIABLES.search, sources))


def inherited_variables() -> dict[str, str]:
    """The part of this process's environment that a recipe may see."""
    return {name: value for name, value in os.environ.items() if _INHERITED.fullmatch(name)}


def _environment(installation: Installation, config: RecipeConfig) -> dict[str, str]:
    variables = inherited_variables()
    variables |= dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), str(config.threads))
    if config.device == "cpu":
        variables["CUDA_VISIBLE_DEVICES"] = ""  # Flower apps choose their device themselves
    if not installation.client:  # an experiment's many processes must not all keep their peak memory
        variables["GLIBC_TUNABLES"] = _MALLOC_TUNABLES
    return variables | {
        "RECIPE_STATE": str(Path(installation.state).absolute()),
        "PYTHONHASHSEED": "0",
        "PYTHONUTF8": "1",
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }
