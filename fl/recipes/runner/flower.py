"""Runs an unchanged Flower client by calling its ClientApp directly. Uses internals of flwr 1.42 to 1.47."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Context, Message, RecordDict
from flwr.common import Code
from flwr.common.serde import recorddict_from_proto, recorddict_to_proto
from flwr.proto.recorddict_pb2 import RecordDict as StoredRecords
from flwr.supercore.task_identity import TaskIdentity
from numpy.typing import NDArray

from .adapter import Config, exchanged, placeholders, seed_all, seed_call
from .apps import name_list, note_weight, replace_file, site_settings, source_text, with_options, with_standard_names
from .channel import Arrays, Failure, Fault, NoEvaluation, OwnedArrays, require_like, warn
from .detection import may_hide_statistics, sample_count, statistic_names, watched_loaders
from .flower_app import RepeatableServer, app_settings, component, script_app
from .flower_privacy import SecureAggregationMod, check_unused_servers, forbid_private_strategies
from .flower_probe import confined_declaration
from .flower_server import NODES, Instruction, Plan, server_plan, weight_key
from .flower_strategy import declaration
from .generators import guarded_seeds

_NOT_IMPLEMENTED = Code.EVALUATE_NOT_IMPLEMENTED.value
_COUNT = re.compile(r"num[-_](examples|samples)")
_ROUNDS = re.compile(r"(num[-_])?(server[-_])?rounds")


class FlowerRecipe:
    """A Flower app, or a script with a client. It `is_confined` in the process that may probe its strategy."""

    test_samples = 0

    def __init__(self, *, is_confined: bool = False) -> None:
        self._is_confined = is_confined
        self._files = set(Path.cwd().rglob("*"))
        TaskIdentity.task_id = TaskIdentity.run_id = TaskIdentity.node_id = 1
        forbid_private_strategies()
        self._masking = SecureAggregationMod()
        references, self._app_config = app_settings()
        self._client, server = (
            component(references[role]) if role in references else None for role in ("clientapp", "serverapp")
        )
        self._server = None if server is None else RepeatableServer(server)
        check_unused_servers(self._server is not None)
        self._scripts: dict[str, Any] = {}
        self._plan = Plan()
        self._dtypes: dict[str, Any] = {}
        self._expected: Arrays = {}
        self._rounds = 0

    def describe(self, data: Path | None, config: Config) -> tuple[Arrays, list[str]]:
        """The ServerApp's initial weights, or else the client's."""
        self._start(data, config)
        initial = exchanged(dict(_arrays(self._plan.initial)))
        return initial, statistic_names(initial)

    def declare(self, data: Path | None, config: Config) -> dict[str, Any]:
        """The ServerApp's rounds and aggregation."""
        _check_settings(config.settings, self._app_config, has_server=self._server is not None)
        server = self._server
        if server is None:
            return {}

        def start() -> Plan:
            self._start(data, config)
            return self._plan

        delegate = None if self._is_confined else lambda name: confined_declaration(name, data, config, self._files)
        try:
            found = declaration(start, lambda grid: server(grid, self._server_context(config)), delegate)
        finally:
            self._expected = {}  # the strategy has configured a round
        _note_statistics(dict(_arrays(self._plan.initial)))
        return found

    def evaluates(self, data: Path, config: Config) -> bool:
        """Whether the strategy sends an evaluation message in this round, and the client has a handler for it."""
        self._require_plan(data, config)
        number, app = max(config.round, 1), self._app(data, config)
        if self._plan.instructions("evaluate", number) == {}:
            return False
        if app._call is not None:  # only its reply tells whether a NumPyClient evaluates
            return True
        instruction = self._plan.instruction("evaluate", number, _node(data, config))
        kind = "evaluate" if instruction is None else instruction.message_type
        return not {kind, f"{kind}.default"}.isdisjoint(app._registered_funcs)

    def count(self, data: Path, config: Config) -> int:
        """The weight that the client reports after training once: by default its number of examples."""
        reply = self._instruct("train", dict(self.describe(data, config)[0]), data, config)
        weight, key = self._weight(reply), weight_key(self._plan)
        if weight is None or (key and not weight.is_integer()):
            raise Failure(
                Fault.SAMPLES,
                f"The client reports no whole number as {key or 'num-examples'}: give `bflnode recipe add --samples`.",
            )
        return int(weight)

    def train(self, tensors: OwnedArrays, data: Path, config: Config) -> tuple[Arrays, dict[str, float]]:
        """Send the round's training message."""
        reply = self._instruct("train", tensors, data, config)
        note_weight(config.state / "flower-weight", self._weight(reply), weight_key(self._plan) or "num-examples")
        return exchanged(dict(_arrays(_model(reply)))), _metrics(reply)

    def evaluate(self, tensors: OwnedArrays, data: Path, config: Config) -> dict[str, float]:
        """Send the round's evaluation message."""
        with watched_loaders() as loaders:
            reply = self._instruct("evaluate", tensors, data, config)
        count = next((value for name, value in _numbers(reply).items() if _COUNT.fullmatch(name)), 0.0)
        self.test_samples = sample_count(int(count), loaders) if count.is_integer() else 0
        return _metrics(reply)

    def _start(self, data: Path | None, config: Config) -> None:
        """Run the ServerApp up to its strategy, and note the order, types and shapes of the model's arrays."""
        seed_all(config.seed)
        self._plan, self._rounds = Plan(), config.rounds  # frees an earlier initial model
        if self._server:
            self._plan = server_plan(self._server, self._server_context(config))
        if not self._plan.initial:
            if self._app(data, config, config.seed)._call is None:
                raise Failure(Fault.INTERFACE, "No initial weights: name the serverapp in pyproject.toml.")
            request = RecordDict({"getparametersins.config": ConfigRecord()})
            self._plan.initial = _model(self._send("get_parameters", request, data, config))
        kinds = {name: np.broadcast_to(np.zeros((), one.dtype), one.shape) for name, one in _arrays(self._plan.initial)}
        self._dtypes, self._expected = {name: kind.dtype for name, kind in kinds.items()}, placeholders(kinds)

    def _require_plan(self, data: Path, config: Config) -> None:
        if not self._expected or config.rounds != self._rounds:
            self._start(data, replace(config, seed=0, entropy=""))  # the same in every round, and after a restart

    def _run_config(self, config: Config) -> dict[str, Any]:
        """The app's run config, with the task's settings and number of rounds."""
        if name := next(filter(_ROUNDS.fullmatch, config.settings), None):
            raise Failure(Fault.INTERFACE, f"The task's rounds set {name}: remove that setting from bflnode.toml.")
        rounds = {key: config.rounds for key in self._app_config if config.rounds and _ROUNDS.fullmatch(key)}
        return self._app_config | config.settings | rounds

    def _server_context(self, config: Config) -> Any:
        return Context(1, 1, {}, RecordDict(), self._run_config(config))

    def _weight(self, reply: Any) -> float | None:
        numbers, key = _numbers(reply), weight_key(self._plan)
        return numbers.get(key) if key else next((numbers[name] for name in numbers if _COUNT.fullmatch(name)), None)

    def _app(self, data: Path | None, config: Config, seed: int = 0) -> Any:
        if self._client is not None:
            return self._client
        node_config = site_settings(data, config)
        key = json.dumps(node_config)
        if key not in self._scripts:  # a script binds its client to one dataset
            seed_all(seed)  # its top level may split the data
            self._scripts[key] = script_app(node_config | {"args": _command_line(node_config, config.settings)})
        return self._scripts[key]

    def _instruct(self, action: str, tensors: OwnedArrays, data: Path, config: Config) -> Any:
        self._require_plan(data, config)
        require_like(self._expected, tensors, Fault.MODEL)
        # The app's own order and types: a NumPyClient takes its arrays by position.
        arrays = ArrayRecord(
            {name: Array(tensors.pop(name).astype(dtype, copy=False)) for name, dtype in self._dtypes.items()}
        )
        instruction = self._plan.instruction(action, max(config.round, 1), _node(data, config))
        if instruction is None:
            instruction = _default_instruction(action, config, is_legacy=self._app(data, config)._call is not None)
        return self._send(instruction.message_type, instruction.content(arrays), data, config)

    def _send(self, message_type: str, content: Any, data: Path | None, config: Config) -> Any:
        app, node_config = self._app(data, config), site_settings(data, config)
        file, node = config.state / "flower-state", _node(data, config)
        stored = file.read_bytes() if file.exists() else b""
        state = recorddict_from_proto(StoredRecords.FromString(stored))
        context = Context(1, node, node_config, state, self._run_config(config))
        self._masking.is_published = config.is_published
        seed_call(config)
        with guarded_seeds(config.entropy, may_split=True) if message_type.startswith("train") else nullcontext():
            reply = app(Message(content, node, message_type, group_id=str(config.round)), context)
        if reply.has_error():
            raise Failure(Fault.EXCEPTION, f"The ClientApp replied with an error: {reply.error.reason}")
        for key, record in reply.content.config_records.items():
            if key.endswith("res.status") and record["code"]:
                is_missing = message_type == "evaluate" and record["code"] == _NOT_IMPLEMENTED
                raise (NoEvaluation if is_missing else Failure)(Fault.INTERFACE, str(record["message"]))
        if (changed := recorddict_to_proto(context.state).SerializeToString()) != stored:
            replace_file(file, changed)
        return reply.content


def _node(data: Path | None, config: Config) -> int:
    return NODES[0] + int(site_settings(data, config)["partition-id"])


def _spellings(name: str) -> list[str]:
    return list(dict.fromkeys((name, name.replace("_", "-"), name.replace("-", "_"))))


def _command_line(node_config: dict[str, Any], settings: dict[str, Any]) -> str:
    """A script's arguments, with the settings for which its code defines an option: any other would be an error."""
    defined = set(re.findall(r"""["']--([\w.-]+)["']""", source_text()))
    options = {one: value for name, value in settings.items() for one in _spellings(name) if one in defined}
    return shlex.join(with_options(shlex.split(str(node_config.get("args", ""))), options))


def _note_statistics(initial: Arrays) -> None:
    if positions := [name for name in statistic_names(initial) if name.isdecimal()]:
        warn(f"the arrays {name_list(positions)} look like batch normalisation statistics, so they are only averaged")
    if may_hide_statistics(initial):
        warn(
            "the model is a list of arrays in which no batch normalisation statistics are recognised: if it has "
            "any, a server optimiser or momentum can make a variance negative, so send an ArrayRecord with names"
        )


def _check_settings(settings: dict[str, Any], run_config: dict[str, Any], *, has_server: bool) -> None:
    """Refuse a setting that the app reads under another spelling, and warn of others that it may not read.

    Without a ServerApp, a client's messages have both spellings.
    """
    source = source_text()
    quoted = set(re.findall(r"""(?<=["'])[\w.-]+(?=["'])""", source))
    for name in settings:
        if not any(one in source for one in _spellings(name.rpartition(".")[2])):
            warn(f"the app's code does not mention the setting {name}, so its value may have no effect")
        elif run_config and name not in run_config and name not in quoted:
            meant = next((key for key in _spellings(name) if key in run_config and key in quoted), None)
            if meant and has_server:
                detail = f"The app reads {meant}, so the setting {name} has no effect: rename it in bflnode.toml."
                raise Failure(Fault.INTERFACE, detail)
            warn(f"the app's run config has no key {name}, so that setting may have no effect: check bflnode.toml")


def _default_instruction(action: str, config: Config, *, is_legacy: bool) -> Instruction:
    """Without a server's configuration a client gets the task's, in both spellings that Flower's examples use."""
    values = {
        "server-round": config.round,
        "local-epochs": config.epochs,
        "batch-size": config.batch_size,
        "lr": config.learning_rate,
    }
    record = ConfigRecord({one: value for key, value in (values | config.settings).items() for one in _spellings(key)})
    if not is_legacy:
        return Instruction(action, "arrays", {"config": record})
    prefix = "fitins" if action == "train" else "evaluateins"
    return Instruction(action, f"{prefix}.parameters", {f"{prefix}.config": record})


def _model(reply: Any) -> Any:
    if len(reply.array_records) != 1:
        raise Failure(Fault.TENSORS, "The reply must hold exactly one ArrayRecord: the model.")
    return next(iter(reply.array_records.values()))


def _arrays(record: Any) -> Iterator[tuple[str, NDArray[Any]]]:
    return ((name, array.numpy()) for name, array in record.items() if array.data)


def _numbers(reply: Any) -> dict[str, float]:
    """The scalar metrics. A NumPyClient's are in a ConfigRecord, and the loss that it returns takes precedence."""
    legacy = [record for key, record in reply.config_records.items() if key.endswith("res.metrics")]
    pairs = (pair for record in (*legacy, *reply.metric_records.values()) for pair in record.items())
    return {name: float(value) for name, value in pairs if isinstance(value, (int, float))}


def _metrics(reply: Any) -> dict[str, float]:
    return with_standard_names({name: value for name, value in _numbers(reply).items() if not _COUNT.fullmatch(name)})
