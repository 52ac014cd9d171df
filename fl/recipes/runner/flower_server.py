"""Reads from a Flower ServerApp what its clients depend on: the initial weights and each round's configuration.

The ServerApp runs until its strategy configures the first round, or until it sends its first message.
`flower_strategy` reads how it aggregates.
"""

import copy
import inspect
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NoReturn
from unittest.mock import patch

from flwr.app import Array, ArrayRecord, ConfigRecord, RecordDict
from flwr.common import Parameters
from flwr.compat.common import recorddict_compat as compat
from flwr.server import Server, SimpleClientManager
from flwr.server.compat.grid_client_proxy import GridClientProxy
from flwr.serverapp.strategy import Strategy

from .channel import Failure, Fault, alert, warn
from .flower_app import Intercepted
from .flower_privacy import PRIVATE_STRATEGIES, refusal

NODES = range(2, 1002)
"""Pretended clients, so that no strategy waits for its minimum number."""

_SAMPLED_BYTES = 256
"""Enough to find an equal array: hashing all of each copy would take longer than making it."""

_CENTRAL_EVALUATION = "evaluate_fn does not run, because there is no server: the sites evaluate on their own test data"


@dataclass(frozen=True)
class Instruction:
    """A message to a client without the model, which goes under `arrays_key`."""

    message_type: str
    arrays_key: str
    records: dict[str, Any]

    def content(self, arrays: Any) -> Any:
        """The message's records, which the client may change."""
        return RecordDict({**copy.deepcopy(self.records), self.arrays_key: arrays})


Instructions = Mapping[int, Instruction]
"""A round's messages by node id. Nodes that get the same message share one object."""


@dataclass
class Plan:
    """The part of a ServerApp that carries over.

    Attributes:
        initial: an ArrayRecord; None if a client has to supply it.
        configure: the instructions for an action, a round and the model; None if the server has no say.
        strategy: of the Message API or the legacy one; None without a strategy.
        rounds: how many the server would run; None if unknown.
        workflow: a legacy workflow for training, such as SecAgg+.
        has_own_loop: the server sends messages without a strategy.
    """

    initial: Any = None
    configure: Callable[[str, int, Any], Instructions | None] = lambda *_: None
    strategy: Any = None
    rounds: Any = None
    workflow: Any = None
    has_own_loop: bool = False
    _rounds: list[dict[str, Instructions | None]] = field(default_factory=list)

    def instructions(self, action: str, number: int) -> Instructions | None:
        """A round's instructions. Each round is configured once and in order: a strategy may decay its settings."""
        while len(self._rounds) < number:
            following = len(self._rounds) + 1
            self._rounds.append({one: self.configure(one, following, self.initial) for one in ("train", "evaluate")})
        return self._rounds[number - 1][action]

    def instruction(self, action: str, number: int, node: int = NODES[0]) -> Instruction | None:
        """A node's own instruction; that of another node if the strategy has not sampled it."""
        found = self.instructions(action, number) or {}
        return found.get(node) or next(iter(found.values()), None)


class Grid:
    """Stands in for Flower's grid, and stops the ServerApp at its first message."""

    run = SimpleNamespace(run_id=1)

    def __init__(self, nodes: Iterable[int] = NODES) -> None:
        self._nodes = list(nodes)

    def get_node_ids(self) -> list[int]:
        """The pretended clients."""
        _note_counting("get_node_ids")
        return list(self._nodes)

    def send_and_receive(self, messages: Iterable[Any], **_: Any) -> Any:
        """Raise `Intercepted` with a plan that repeats the first message."""
        callers = (frame.f_locals.get("self") for frame, _ in traceback.walk_stack(None))
        for caller in callers:
            if isinstance(caller, Strategy):
                _checked(caller)
        raise Intercepted(_fixed_plan(list(messages)))

    push_messages = send_and_receive


class _Clients(SimpleClientManager):  # type: ignore[misc]  # flwr is not in the type checker's environment
    def num_available(self) -> int:
        _note_counting("num_available")
        return len(self.clients)

    def all(self) -> Any:
        _note_counting("the client manager's all")
        return self.clients


def _note_counting(method: str) -> None:
    """Warn if the method's caller is the app's own code, which may compute with the number of nodes."""
    if not sys._getframe(2).f_globals.get("__name__", "").startswith(("flwr.", f"{__package__}.")):
        alert(
            f"the ServerApp calls {method}, and sees {len(NODES):,} pretended nodes instead of the task's sites: any "
            "value that it derives from the number of nodes, such as a share of privacy noise, is wrong. Take that "
            "number from the run config"
        )


@contextmanager
def _shared_bytes() -> Iterator[None]:
    """Let equal serialised arrays share their immutable bytes: a strategy may copy the model for all `NODES`."""
    known: dict[tuple[int, bytes], list[bytes]] = {}
    set_array_field = Array.__setattr__

    def shared(data: Any) -> Any:
        if type(data) is not bytes:
            return data
        step = (len(data) // _SAMPLED_BYTES) | 1  # odd, so that it reaches every byte of a float
        similar = known.setdefault((len(data), data[::step]), [])
        for other in similar:
            if other == data:
                return other
        similar.append(data)
        return data

    def set_in_array(array: Any, name: str, value: Any) -> None:
        set_array_field(array, name, shared(value))

    def set_in_parameters(parameters: Any, name: str, value: Any) -> None:
        if isinstance(value, list):
            value[:] = map(shared, value)
        object.__setattr__(parameters, name, value)

    with patch.object(Array, "__setattr__", set_in_array), patch.object(Parameters, "__setattr__", set_in_parameters):
        try:
            yield
        finally:
            known.clear()  # a traceback may keep this frame


def server_plan(app: Any, context: Any) -> Plan:
    """Run a ServerApp as far as needed; raises `Failure`."""

    def attribute(strategy: Any, name: str) -> Any:  # finds `start` in every subclass, even one defined later
        found = object.__getattribute__(strategy, name)
        return _watched_start(strategy, found) if name == "start" else found

    def start_grid(*, server: Any, strategy: Any, config: Any = None, client_manager: Any = None, **_: Any) -> NoReturn:
        for part in (server, server.client_manager() if server else client_manager):
            if part is not None and type(part) not in (Server, SimpleClientManager):
                warn(f"{type(part).__name__} does not run: every site trains in every round, and the task aggregates")
        raise Intercepted(_legacy_plan(server.strategy if server else strategy, config))

    def run_workflow(workflow: Any, _grid: Any, context: Any) -> NoReturn:
        raise Intercepted(_legacy_plan(context.strategy, context.config, workflow.fit_workflow))

    try:
        with (
            _shared_bytes(),
            patch.object(Strategy, "__getattribute__", attribute),
            patch("flwr.serverapp.server_app.start_grid", start_grid),
            patch("flwr.server.workflow.DefaultWorkflow.__call__", run_workflow),
        ):
            app(Grid(), context)
    except Intercepted as found:
        plan: Plan = found.args[0]
        return plan
    raise Failure(Fault.INTERFACE, "The ServerApp ended without starting a strategy or sending a model.")


def _watched_start(strategy: Any, start: Callable[..., Any]) -> Callable[..., Any]:
    """`start` without central evaluation, up to its first call of `configure_train`."""

    def watched(*arguments: Any, **options: Any) -> Any:
        signature = inspect.signature(start)
        given = signature.bind(*arguments, **options)
        given.apply_defaults()
        if given.arguments.get("evaluate_fn") and signature.parameters["evaluate_fn"].default is None:
            warn(_CENTRAL_EVALUATION)
            given.arguments["evaluate_fn"] = None
        if given.arguments.get("should_stop"):
            warn("should_stop does not run: to stop early, use the task's `select` and `patience`")
        if getattr(start, "__func__", None) is not Strategy.start:
            name = type(strategy).__name__
            warn(f"{name}.start stops before the first round: each round runs only the strategy's configure methods")

        def configure_train(server_round: int, arrays: Any, config: Any, grid: Any) -> NoReturn:
            del server_round, grid
            raise Intercepted(_strategy_plan(strategy, arrays, config, given.arguments))

        with patch.object(_checked(strategy), "configure_train", configure_train):
            return start(*given.args, **given.kwargs)

    return watched


def _strategy_plan(strategy: Any, initial: Any, train_config: Any, arguments: Mapping[str, Any]) -> Plan:
    configs = {"train": train_config, "evaluate": arguments.get("evaluate_config") or ConfigRecord()}

    @_shared_bytes()
    def configure(action: str, number: int, arrays: Any) -> Instructions:
        return _instructions(getattr(strategy, f"configure_{action}")(number, arrays, configs[action], Grid()))

    return Plan(initial, configure, strategy, arguments.get("num_rounds"))


def _legacy_plan(strategy: Any, config: Any, workflow: Any = None) -> Plan:
    rounds = getattr(config, "num_rounds", None)
    if strategy is None:
        return Plan(rounds=rounds)
    if getattr(strategy, "evaluate_fn", None):
        warn(_CENTRAL_EVALUATION)
    clients = legacy_clients()

    @_shared_bytes()
    def configure(action: str, number: int, arrays: Any) -> Instructions:
        method = strategy.configure_fit if action == "train" else strategy.configure_evaluate
        convert = compat.fitins_to_recorddict if action == "train" else compat.evaluateins_to_recorddict
        pairs = method(number, compat.arrayrecord_to_parameters(arrays, True), clients)
        distinct = {id(sent): sent for _, sent in pairs}
        made = {key: _instruction(action, convert(sent, True)) for key, sent in distinct.items()}
        return {client.node_id: made[id(sent)] for client, sent in pairs}

    initial = _checked(strategy).initialize_parameters(clients)
    return Plan(initial and compat.parameters_to_arrayrecord(initial, True), configure, strategy, rounds, workflow)


def legacy_clients() -> Any:
    """The pretended clients for a legacy strategy."""
    clients = _Clients()
    for node in NODES:
        clients.register(GridClientProxy(node, Grid(()), 1))
    return clients


def _fixed_plan(messages: list[Any]) -> Plan:
    """For a ServerApp with its own loop: its first messages serve for every round."""
    train = _instructions(messages)
    first = train[messages[0].metadata.dst_node_id]
    instructions = {"train": train, "evaluate": {NODES[0]: Instruction("evaluate", first.arrays_key, first.records)}}
    return Plan(messages[0].content[first.arrays_key], lambda action, *_: instructions[action], has_own_loop=True)


def _instructions(messages: Iterable[Any]) -> Instructions:
    sent = list(messages)
    distinct = {id(message.content): message for message in sent}
    made = {key: _instruction(one.metadata.message_type, one.content) for key, one in distinct.items()}
    return {message.metadata.dst_node_id: made[id(message.content)] for message in sent}


def _instruction(message_type: str, content: Any) -> Instruction:
    if len(content.array_records) != 1:
        raise Failure(
            Fault.INTERFACE,
            "The ServerApp's messages must hold exactly one ArrayRecord: the model. Queries do not run.",
        )
    records = {key: record for key, record in content.items() if not isinstance(record, ArrayRecord)}
    return Instruction(message_type, next(iter(content.array_records)), copy.deepcopy(records))


def _checked(strategy: Any) -> Any:
    if any(kind.__name__.startswith(PRIVATE_STRATEGIES) for kind in type(strategy).__mro__):
        raise refusal(type(strategy).__name__)
    return strategy


def weight_key(plan: Plan) -> str:
    """The metric by which the strategy weights its clients, if it is not the number of examples; otherwise empty."""
    key = getattr(plan.strategy, "weighted_by_key", "")
    return "" if key == "num-examples" else str(key)
