"""Calls of recipes: the processes that are kept between calls, the log, and failures as `RecipeError`."""

import atexit
import json
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, TypeVar, cast

from bflnode.fl.support.devices import DeviceUse, cpu_fallback, visible_gpus
from bflnode.fl.tensors.parts import LazyTensors, spans
from bflnode.fl.tensors.weights import Tensor

from .folder import left_out_note
from .installation import Installation, RecipeConfig, RecipeError
from .output import recipe_gpu_error
from .process import RecipeProcess
from .runner.channel import ALERT_PREFIX, AnyArrays, Arrays, Failure, Fault, OnSteps, PiecewiseArray
from .settings import resolve_settings
from .state import is_current, record_model_size, renew_state

MAX_PROCESSES = 3
"""Kept at once, each with a model in memory: two tasks and a contribution evaluation."""

MAX_LOG_BYTES = 8 * 2**20
"""A longer log is cut to its tail before the next call."""

TAIL_BYTES = 64 * 2**10
"""Enough for a chain of long tracebacks."""

_SANDBOX_HINT = (
    b"The recipe ran in the sandbox, without a network. --sandbox-read PATH lets it read further files. Tasks and "
    b"their publication use the paths of `bflnode recipe add FOLDER --data NAME --sandbox-read PATH`.\n"
)

_HUB_HINT = (
    b"For a Hugging Face model, run `hf download NAME`, and give the path that it prints to `bflnode recipe add` or "
    b"`recipe check` as --sandbox-read.\n"
)

_GPU_HINT = b'The recipe ran on the GPU. With training.device = "auto", it is also tried on the CPU.\n'

_RAISED = (Fault.EXCEPTION, Fault.UNTRAINABLE)
"""The faults that an error in the recipe's code gives."""

_FALLBACK_ALERTS = {
    "precision": (
        'the recipe fails with training.precision = "bfloat16", so it runs in float32: look for an operation that '
        "autocast refuses, such as BCELoss, which BCEWithLogitsLoss replaces"
    ),
    "device": (
        "the recipe fails on the GPU, so it runs on the CPU in float32 (training.device): store a model's constants "
        "with register_buffer, and create other tensors with device=inputs.device"
    ),
}

Result = TypeVar("Result")

_processes: dict[tuple[object, ...], RecipeProcess] = {}
"""The least recently used one first. A process is taken out while it works."""

_lock = threading.Lock()

_GPU_TESTS = {
    "passed": DeviceUse("cuda", "used by a recipe"),
    "failed": DeviceUse("cpu", "the recipe's torch cannot compute on the GPU", has_gpu_failed=True),
    "absent": DeviceUse("cpu", "the recipe's torch finds no usable GPU"),
    "unsuitable": DeviceUse("cpu", "the recipe fails on the GPU, and works on the CPU"),
    "untested": DeviceUse("recipe", "the recipe does not import torch, and chooses its own device"),
}

_last_gpu_test = "untested"


@dataclass(frozen=True, slots=True)
class _Fallback:
    """A setting without which a recipe's action has worked. One failure may be chance; a second confirms it."""

    setting: str
    action: str
    is_confirmed: bool


_fallbacks: dict[tuple[str, str], _Fallback] = {}
"""By an installation's log and digest."""


@dataclass(frozen=True, slots=True)
class Request:
    """One call. `action` is `build`, `describe`, `declare`, `count`, `train` or `evaluate`, which can be optional.

    An evaluation `is_pooled` if it scores the model that `config.round` has produced, before the next round trains.
    With a `function` and its `arguments`, `action` only names the call in the log; see `own_model.run_on_module`.
    Lazy `tensors` are computed while they are sent. With `is_piecewise`, the response's arrays are `PiecewiseArray`s,
    which the caller's `parse` must read to their end. `on_steps` follows bflnode's own training loop.
    A result `is_verified` if other nodes recompute it, which needs the base model in the requester's precision.
    """

    action: str
    data: Path | None
    config: RecipeConfig
    tensors: AnyArrays = field(default_factory=dict)
    is_optional: bool = False
    is_pooled: bool = False
    function: str = ""
    arguments: Mapping[str, object] = field(default_factory=dict)
    is_piecewise: bool = False
    on_steps: OnSteps | None = None
    is_verified: bool = False


def piecewise(tensors: AnyArrays) -> AnyArrays:
    """The tensors in a form that can be checked for types and shapes, and sent, without computing a whole one."""
    if not isinstance(tensors, LazyTensors):
        return tensors
    specs = tensors.specs.values()
    return {one.name: PiecewiseArray(one.dtype.numpy, one.shape, partial(_pieces, tensors, one.name)) for one in specs}


def _pieces(model: LazyTensors, name: str) -> Iterator[Tensor]:
    return (model.elements(name, span) for span in spans(model.specs[name].elements))


def call(installation: Installation, request: Request, parse: Callable[[dict[str, Any], Arrays], Result]) -> Result:
    """Run a request, and return the response as `parse` reads it. After any failure the next call starts afresh.

    If the recipe raises an error, the call is repeated in float32, and then, with the device "auto", on the CPU. An
    alert names the setting that has failed. After its second failure, later calls do without it from the start.

    Args:
        installation: the recipe.
        request: the call.
        parse: checks the response, and raises `Failure`.

    Raises:
        RecipeError: the recipe cannot start, or failed in the last attempt.
    """
    global _last_gpu_test
    key = (installation.log, installation.digest)
    known, fallbacks = _fallbacks.get(key), _fallback_configs(installation, request)
    setting = first = known.setting if known and known.is_confirmed and known.setting in fallbacks else ""
    while True:
        try:
            result = _logged_call(installation, replace(request, config=fallbacks[setting]), parse)
            break
        except RecipeError as error:
            if not (setting := _next_fallback(error, setting, fallbacks)):
                raise
    if setting != first:
        _fallbacks[key] = _Fallback(setting, request.action, is_confirmed=bool(known and known.setting == setting))
        with suppress(OSError), Path(installation.log).open("a") as log:
            log.write(f"{ALERT_PREFIX}{_FALLBACK_ALERTS[setting]}\n")
    elif known and not known.is_confirmed and known.action == request.action:
        _fallbacks.pop(key, None)
    if setting == "device":
        _last_gpu_test = "unsuitable"
    return result


def _fallback_configs(installation: Installation, request: Request) -> dict[str, RecipeConfig]:
    """The config without each setting that may fail, and under "" as it is. An own `train` ignores the precision."""
    config = request.config
    configs = {"": config}
    if config.precision != "float32" and (installation.module or request.function or request.action == "describe"):
        configs["precision"] = replace(config, precision="float32")
    if config.device == "auto":
        configs["device"] = cpu_fallback(config)
    return configs


def _next_fallback(error: RecipeError, tried: str, fallbacks: Mapping[str, RecipeConfig]) -> str:
    """The setting to give up next; empty for none. The caller handles errors of the GPU itself, and may try another."""
    if error.fault not in _RAISED or recipe_gpu_error(error.output) or tried == "device":
        return ""
    if not tried and "precision" in fallbacks:
        return "precision"
    if "device" not in fallbacks:
        return ""
    may_have_used_gpu = bool(visible_gpus()) if _last_gpu_test == "untested" else _last_gpu_test == "passed"
    return "device" if may_have_used_gpu else ""


def _logged_call(
    installation: Installation, request: Request, parse: Callable[[dict[str, Any], Arrays], Result]
) -> Result:
    try:
        for folder in (Path(installation.state), Path(installation.log).parent):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not is_current(installation):
            stop_processes(installation.log)
            renew_state(installation)
        with open(installation.log, "a+b", 0, opener=lambda name, flags: os.open(name, flags, 0o600)) as log:
            start = _begin_entry(log, request)
            try:
                return _exchange(installation, request, parse, log)
            except Failure as failure:
                if str(failure):
                    log.write(f"{failure}\n".encode(errors="replace"))
                output = _tail(log, start).decode(errors="replace")
                if request.config.device == "cuda" and failure.fault in _RAISED and not recipe_gpu_error(output):
                    log.write(_GPU_HINT)
                if installation.sandbox is not None and failure.fault is not Fault.UNTRAINABLE:
                    log.write(_SANDBOX_HINT + (_HUB_HINT if "huggingface" in output else b""))
                message = f"the recipe {failure.fault.value} in {request.action}: see {installation.log}"
                with suppress(RecipeError):  # the folder may have changed since the process started
                    if note := left_out_note(Path(installation.folder), output, installation.digest):
                        message += f". Note that {note}"
                raise RecipeError(
                    message,
                    _tail(log, start).decode(errors="replace"),
                    failure.fault,
                ) from None
    except OSError as error:
        raise RecipeError(f"cannot run the recipe: {error}: check permissions and free space") from error


def last_device() -> DeviceUse:
    """Where the recipe of the last call ran, if it was offered a GPU."""
    return _GPU_TESTS.get(_last_gpu_test, _GPU_TESTS["untested"])


def stop_processes(log: str | None = None, client: str | None = None) -> None:
    """End the idle recipe processes, or only those of one log or simulated client, and so free their memory."""
    with _lock:
        for key in [key for key in _processes if log in (None, key[0]) and client in (None, key[1])]:
            _processes.pop(key).stop()


def _exchange(
    installation: Installation, request: Request, parse: Callable[[dict[str, Any], Arrays], Result], log: BinaryIO
) -> Result:
    global _last_gpu_test
    config = request.config
    header = {
        "action": request.action,
        "is_optional": request.is_optional,
        "is_pooled": request.is_pooled,
        "is_verified": request.is_verified,
        "reports_steps": request.on_steps is not None,
        "function": request.function,
        "arguments": dict(request.arguments),
        "data": None if request.data is None else str(request.data.absolute()),
        "frozen": installation.frozen,
        "module": json.loads(installation.module or "null"),
        "config": asdict(config),
        "state": str(Path(installation.state).absolute()),
        "node_config": json.loads(installation.node_config),
        "settings": resolve_settings(Path(installation.folder), tuple(json.loads(installation.settings).items())),
    }
    inode = os.fstat(log.fileno()).st_ino  # a process whose log was deleted would lose its tracebacks
    code = (installation.digest, installation.python, installation.settings)  # a process keeps the model that it built
    mounted = installation.sandbox and (installation.sandbox, header["data"], header["state"])
    owner = (installation.log, installation.client)
    key = (*owner, inode, mounted, *code, installation.data_version, config.device, config.threads)
    process = _take(key) or RecipeProcess(installation, config, log, request.data)
    try:
        response, arrays = process.request(
            header,
            piecewise(request.tensors),
            config.timeout_s,
            on_steps=request.on_steps,
            is_piecewise=request.is_piecewise,
        )
        _last_gpu_test = str(response.pop("gpu", ""))
        if "fault" in response:
            raise Failure(Fault.__members__.get(str(response["fault"]), Fault.PROTOCOL))
        record_model_size(installation, response.pop("model_bytes", None))
        result = parse(response, cast(Arrays, arrays))
    except BaseException as error:
        status = process.stop()
        if isinstance(error, TimeoutError):
            raise Failure(Fault.TIMEOUT, f"Stopped after {config.timeout_s:g} s.") from None
        if isinstance(error, (EOFError, ConnectionError)):
            fault = Fault.KILLED if status == 128 + signal.SIGKILL else Fault.EXITED
            raise Failure(fault, f"Exit status {status}.") from None
        raise
    with _lock:
        if _processes.setdefault(key, process) is not process:
            process.stop()
    return result


def _take(key: tuple[object, ...]) -> RecipeProcess | None:
    """The kept process if it still runs; otherwise make room for a new one."""
    with _lock:
        process = _processes.pop(key, None)
        if process is not None:
            if process.is_ready:
                return process
            process.stop()
        limited = [other for other in _processes if not other[1]]  # simulated clients have their own limit
        while len(limited) >= MAX_PROCESSES:
            _processes.pop(limited.pop(0)).stop()
    return None


def _begin_entry(log: BinaryIO, request: Request) -> int:
    if log.seek(0, os.SEEK_END) > MAX_LOG_BYTES:
        tail = _tail(log, 0)
        log.truncate(0)
        log.write(tail)
    log.write(f"--- {time.strftime('%Y-%m-%d %H:%M:%S')} round {request.config.round}: {request.action}\n".encode())
    return log.tell()


def _tail(log: BinaryIO, start: int) -> bytes:
    log.seek(max(start, log.seek(0, os.SEEK_END) - TAIL_BYTES))
    return log.read(TAIL_BYTES)


atexit.register(stop_processes)
os.register_at_fork(after_in_child=_processes.clear)
