"""One run of an NVFlare client script, and the Client API that it calls. Uses internals of nvflare 2.8 and 2.9.

The script runs in a thread, but never at the same time as its caller: the caller waits until the script asks for its
next task or ends. So the script's errors and output belong to the call, and nothing else draws random numbers.
"""

import os
import runpy
import sys
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from nvflare.apis.analytix import AnalyticsDataType
from nvflare.client import api
from nvflare.client.api_context import APIContext
from nvflare.client.api_spec import APISpec

from .adapter import exchanged
from .channel import Failure, Fault, OwnedArrays, warn
from .flare_job import Script

JOB_ID = "bflnode"

STOP_S = 10.0
"""How long a stopped script may clean up, such as the workers of its data loaders."""

_SCALARS = (AnalyticsDataType.SCALAR, AnalyticsDataType.METRIC)
_TABLES = (AnalyticsDataType.SCALARS, AnalyticsDataType.METRICS)


class _Stopped(BaseException):
    """Ends a script where it waits for a task. Not an `Exception`, which the script might catch."""


@dataclass
class Reply:
    """A copy of the `FLModel` that a script sent, and the last value of each scalar that it logged."""

    params: OwnedArrays = field(default_factory=dict)
    is_diff: bool = False
    metrics: dict[str, float] = field(default_factory=dict)
    meta: dict[str, Any] = field(default_factory=dict)
    logged: dict[str, float] = field(default_factory=dict)


class Session(APISpec):  # type: ignore[misc]  # nvflare has no types
    """`start`, `answer` and `stop` are for the adapter; the script calls the other methods through `nvflare.client`."""

    def __init__(self, script: Script, arguments: Sequence[str], site: str, data: str) -> None:
        super().__init__()
        self._script, self._site, self._data = script, site, data
        self._argv = [str(script.path), *arguments]
        self._thread = threading.Thread(target=self._run, name=script.path.name, daemon=True)
        self._script_turn, self._caller_turn = threading.Semaphore(0), threading.Semaphore(0)
        self._contexts: dict[Any, Any] = {}
        self._context: Any = None
        self._error: BaseException | None = None
        self._is_stopped = self._has_trained = self.has_ended = False
        self._task_name = ""
        self._model: Any = None
        self._reply: Reply | None = None
        self._logged: dict[str, float] = {}

    def start(self) -> None:
        """Run the script until it asks for its first task; raises what the script raises."""
        if str(self._script.path.parent) not in sys.path:
            sys.path.append(str(self._script.path.parent))
        self._thread.start()
        self._resume()

    def answer(self, task_name: str, model: Any) -> Reply:
        """Hand an `FLModel` to the script, and run it until it asks for the next task."""
        self._task_name, self._model, self._reply, self._logged = task_name, model, None, {}
        if not self.has_ended:
            self._resume()
        return self._take_reply()

    def stop(self) -> None:
        """End the script where it waits."""
        if self._thread.is_alive():
            self._is_stopped = True
            self._script_turn.release()
            self._thread.join(STOP_S)

    def _take_reply(self) -> Reply:
        reply, self._reply = self._reply, None
        if reply is None:
            raise Failure(Fault.INTERFACE, f"{self._script.path.name} ended without calling flare.send.")
        reply.logged = self._logged
        return reply

    def _resume(self) -> None:
        sys.argv, os.environ["RECIPE_DATA"] = self._argv, self._data
        APIContext._create_client_api = lambda *_: self
        api.context_dict, api.default_context = self._contexts, self._context
        self._script_turn.release()
        self._caller_turn.acquire()
        self._context = api.default_context
        if self._error is not None:
            raise self._error

    def _run(self) -> None:
        self._script_turn.acquire()
        try:
            runpy.run_path(self._argv[0], run_name="__main__")
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            if not isinstance(error, SystemExit) or error.code:
                self._error = error
        self.has_ended = True
        self._caller_turn.release()

    def _wait_for_task(self) -> None:
        self._model = None
        self._caller_turn.release()
        self._script_turn.acquire()  # for ever, if the script has caught `_Stopped`
        if self._is_stopped:
            raise _Stopped

    def init(self, rank: str | None = None) -> None:
        """Refuse distributed training."""
        if rank not in (None, "0"):
            raise Failure(Fault.UNSUPPORTED, f"The script has the rank {rank}: train in one process.")

    def is_running(self) -> bool:
        """Wait for a task, unless one is unanswered. The script never learns of the end."""
        if self._model is None or self._reply is not None:
            self._wait_for_task()
        return True

    def receive(self, timeout: float | None = None) -> Any:  # noqa: ARG002 - no time passes for a waiting script
        """The current task's `FLModel`, or else the next one's."""
        if self._model is None:
            self._wait_for_task()
        return self._model

    def send(self, model: Any, clear_cache: bool = True) -> None:
        """Answer the current task."""
        if self._model is None or self._reply is not None:
            raise Failure(Fault.INTERFACE, "The script must call flare.receive before each flare.send.")
        if not isinstance(model.params, Mapping | None):
            raise Failure(Fault.TENSORS, "FLModel.params must be a dict of tensors or arrays.")
        if model.optimizer_params:
            warn("FLModel.optimizer_params is not sent")
        params = {name: array.copy() for name, array in exchanged(model.params or {}).items()}
        self._reply = Reply(params, model.params_type == "DIFF", _scalars(model.metrics or {}), dict(model.meta))
        if clear_cache:
            model.params = model.optimizer_params = self._model.params = None  # frees their memory, as NVFlare does
            self._model = None
        self._has_trained |= self.is_train()
        if not self._has_trained:  # evaluation is this run's only task; a Lightning script would go on to its `fit`
            self._wait_for_task()

    def clear(self) -> None:
        """Forget an answered task."""
        if self._reply is not None:
            self._model = None

    def log(self, key: str, value: Any, data_type: Any, **_: Any) -> None:
        """Keep scalars for the journal; anything else goes to the recipe's log."""
        if data_type in _SCALARS:
            self._logged |= _scalars({key: value})
        elif data_type in _TABLES:
            prefix = f"{key}/" if data_type == AnalyticsDataType.SCALARS else ""
            self._logged |= _scalars({f"{prefix}{name}": one for name, one in value.items()})
        else:
            print(f"{key}: {value}")

    def system_info(self) -> dict[str, str]:
        """The site's name and the job's id."""
        return {"site_name": self._site, "job_id": JOB_ID}

    def get_config(self) -> dict[str, Any]:
        """The keys that NVFlare's in-process executor gives."""
        return {**self.system_info(), "TASK_NAME": self._task_name, "TASK_EXCHANGE": dict(self._script.exchange)}

    def get_job_id(self) -> str:
        """A constant."""
        return JOB_ID

    def get_site_name(self) -> str:
        """Such as `site-1`."""
        return self._site

    def get_task_name(self) -> str:
        """NVFlare's name of the current task."""
        return self._task_name

    def is_train(self) -> bool:
        """Whether the task is to train."""
        return bool(self._task_name == self._script.exchange["train_task_name"])

    def is_evaluate(self) -> bool:
        """Whether the task is to evaluate."""
        return bool(self._task_name == self._script.exchange["eval_task_name"])

    def is_submit_model(self) -> bool:
        """Never: a site's own best model stays there."""
        return False

    def shutdown(self) -> None:
        """Nothing is connected."""


def _scalars(values: Mapping[Any, Any]) -> dict[str, float]:
    scalars = {}
    for name, value in values.items():
        number = value.item() if getattr(value, "shape", None) in ((), (1,)) else value
        if isinstance(number, int | float | np.floating):
            scalars[str(name)] = float(number)
        else:
            warn(f"the metric {name} is not a number, so it is not kept")
    return scalars
