"""Reads from a Flower ServerApp what its clients depend on: the initial weights and each round's configuration.

The ServerApp runs until it starts its strategy or sends its first message. It never aggregates or evaluates.
"""

import copy
import inspect
import traceback
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import patch

from flwr.app import ArrayRecord, ConfigRecord, RecordDict
from flwr.compat.common import recorddict_compat as compat
from flwr.server import SimpleClientManager
from flwr.server.compat.grid_client_proxy import GridClientProxy
from flwr.serverapp.strategy import Strategy

from .channel import Failure, Fault, warn
from .flower_app import Intercepted
from .flower_privacy import PRIVATE_STRATEGIES, refusal

NODES = range(2, 1002)
"""Pretended clients, so that no strategy waits for its minimum number."""


@dataclass(frozen=True)
class Instruction:
    """A message to a client without the model, which goes under `arrays_key`."""

    message_type: str
    arrays_key: str
    records: dict[str, Any]

    def content(self, arrays: Any) -> Any:
        """The message's records, which the client may change."""
        return RecordDict({**copy.deepcopy(self.records), self.arrays_key: arrays})


@dataclass
class Plan:
    """The part of a ServerApp that carries over.

    Attributes:
        initial: an ArrayRecord; None if a client has to supply it.
        configure: the instruction for an action, a round and the model; None if the server sends none.
    """

    initial: Any = None
    configure: Callable[[str, int, Any], Instruction | None] = lambda *_: None
    _rounds: list[dict[str, Instruction | None]] = field(default_factory=list)

    def instruction(self, action: str, number: int) -> Instruction | None:
        """A round's instruction. Each round is configured once and in order: a strategy may decay its settings."""
        while len(self._rounds) < number:
            following = len(self._rounds) + 1
            self._rounds.append({one: self.configure(one, following, self.initial) for one in ("train", "evaluate")})
        return self._rounds[number - 1][action]


class _Grid:
    run = SimpleNamespace(run_id=1)

    def get_node_ids(self) -> list[int]:
        return list(NODES)

    def send_and_receive(self, messages: Iterable[Any], **_: Any) -> NoReturn:
        callers = (frame.f_locals.get("self") for frame, _ in traceback.walk_stack(None))
        if strategies := [caller for caller in callers if isinstance(caller, Strategy)]:  # with its own `start`
            _checked(strategies[-1])
        else:
            warn("the ServerApp's own loop does not run: the task's settings decide how models are aggregated")
        raise Intercepted(_fixed_plan(next(iter(messages))))

    push_messages = send_and_receive


def server_plan(app: Any, context: Any) -> Plan:
    """Run a ServerApp as far as needed; raises `Failure`."""
    signature = inspect.signature(Strategy.start)

    def start(*arguments: Any, **options: Any) -> NoReturn:
        raise Intercepted(_strategy_plan(signature.bind(*arguments, **options).arguments))

    def start_grid(*, server: Any, strategy: Any, **_: Any) -> NoReturn:
        raise Intercepted(_legacy_plan(server.strategy if server else strategy))

    def run_workflow(_workflow: Any, _grid: Any, context: Any) -> NoReturn:
        raise Intercepted(_legacy_plan(context.strategy))

    try:
        with (
            patch.object(Strategy, "start", start),
            patch("flwr.serverapp.server_app.start_grid", start_grid),
            patch("flwr.server.workflow.DefaultWorkflow.__call__", run_workflow),
        ):
            app(_Grid(), context)
    except Intercepted as found:
        plan: Plan = found.args[0]
        return plan
    raise Failure(Fault.INTERFACE, "The ServerApp ended without starting a strategy or sending a model.")


def _strategy_plan(arguments: dict[str, Any]) -> Plan:
    strategy = _checked(arguments["self"])
    configs = {action: arguments.get(f"{action}_config") or ConfigRecord() for action in ("train", "evaluate")}

    def configure(action: str, number: int, arrays: Any) -> Instruction | None:
        for message in getattr(strategy, f"configure_{action}")(number, arrays, configs[action], _Grid()):
            return _instruction(message.metadata.message_type, message.content)
        return None

    return Plan(arguments["initial_arrays"], configure)


def _legacy_plan(strategy: Any) -> Plan:
    if strategy is None:
        return Plan()
    clients = SimpleClientManager()
    for node in NODES:
        clients.register(GridClientProxy(node, _Grid(), 1))

    def configure(action: str, number: int, arrays: Any) -> Instruction | None:
        method = strategy.configure_fit if action == "train" else strategy.configure_evaluate
        convert = compat.fitins_to_recorddict if action == "train" else compat.evaluateins_to_recorddict
        for _, instruction in method(number, compat.arrayrecord_to_parameters(arrays, True), clients):
            return _instruction(action, convert(instruction, True))
        return None

    initial = _checked(strategy).initialize_parameters(clients)
    return Plan(initial and compat.parameters_to_arrayrecord(initial, True), configure)


def _fixed_plan(message: Any) -> Plan:
    """For a ServerApp with its own loop: its first message serves for every round."""
    train = _instruction(message.metadata.message_type, message.content)
    instructions = {"train": train, "evaluate": Instruction("evaluate", train.arrays_key, train.records)}
    return Plan(message.content[train.arrays_key], lambda action, *_: instructions[action])


def _instruction(message_type: str, content: Any) -> Instruction:
    if len(content.array_records) != 1:
        raise Failure(Fault.INTERFACE, "The ServerApp's messages must hold exactly one ArrayRecord: the model.")
    records = {key: record for key, record in content.items() if not isinstance(record, ArrayRecord)}
    return Instruction(message_type, next(iter(content.array_records)), copy.deepcopy(records))


def _checked(strategy: Any) -> Any:
    name = type(strategy).__name__
    if any(kind.__name__.startswith(PRIVATE_STRATEGIES) for kind in type(strategy).__mro__):
        raise refusal(name)
    if name != "FedAvg":
        warn(f"{name} only configures the clients: the task's settings decide how models are aggregated")
    return strategy
