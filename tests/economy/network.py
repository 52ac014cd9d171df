"""A testnet with dishonest nodes: made, run to the end of its task, and what everybody earned, read from the disk.

What there is to cheat by is in `cheats` and `data`, and what of it is measured in `plans`.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bflnode.consensus.chain.genesis import format_genesis
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.codec.types import TOKEN, AccountId
from bflnode.consensus.rounds.duties import ValueModels
from bflnode.consensus.state.tables import SETTLED, all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.train.local import evaluate
from bflnode.node.api.errors import RpcError, UnreachableError
from bflnode.node.chain.stored import read_only_store
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import client_at
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import Testnet, TestnetOptions
from bflnode.node.testnets.homes import make_testnet
from bflnode.node.testnets.run import ENDED
from bflnode.storage.blob_store import BlobStore
from tests.e2e.network import eventually
from tests.fork_server import fork_launcher, fork_node

from .cheats import CHEATS
from .data import CHANGES, enlarge_last

OPTIONS = TestnetOptions(learning_rate_micro=10_000, control=False, pay="shapley", consensus="race")
"""Of networks in which somebody cheats."""

PATIENCE_MS = 20_000
"""How long the requester's key and a computing centre's losses are waited for: a second would do on a quiet machine."""


@dataclass(frozen=True, slots=True)
class Plan:
    """Who cheats in a network, and how.

    Attributes:
        does: the same in words.
        clients: what the last nodes do: names of `cheats.CHEATS`, or of `data.CHANGES` for honest nodes whose data
            cheats; those with the same change have one owner. Who would cheat as computing centre is named as one.
        requester: what the node does that has ordered the model.
        needs_all: whether a learning round needs all clients.
        has_large_site: whether the last node gets half of the others' data, before it cheats.
    """

    does: str
    clients: tuple[str, ...] = ()
    requester: str = ""
    needs_all: bool = False
    has_large_site: bool = False


@dataclass(frozen=True, slots=True)
class Income:
    """What a node has earned, in tokens: with its models, and as aggregator and computing centre."""

    models: float
    offices: float


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a task ended.

    Attributes:
        incomes: by node.
        cheats: names of the dishonest nodes.
        accuracy: of the last common model, on everybody's data.
        status: of the task.
        rounds: learning rounds that were settled.
        unpaid: part of the escrow that went back to the requester.
        centres: nodes whose turn to value came and that were still trusted with it at the end, the one that was paid
            first; none where nothing was valued.
        excluded: by node, in how many learning rounds its model didn't count.
        pool: by node, its proportion of the contribution pool; empty if there is none.
        samples: by node, the count that the chain used in the first round.
    """

    incomes: dict[str, Income]
    cheats: tuple[str, ...]
    accuracy: float
    status: str
    rounds: int
    unpaid: float
    centres: tuple[str, ...]
    excluded: dict[str, int]
    pool: dict[str, float]
    samples: dict[str, int]


def play(directory: Path, plan: Plan, options: TestnetOptions) -> Outcome:
    """Run a network to the end of its task.

    Args:
        directory: a new folder.
        plan: who cheats.
        options: of the testnet; its clients are paid by worth.
    """
    if plan.needs_all:
        options = replace(options, min_clients=options.validators)
    testnet = make_testnet(directory, options)
    dishonest = _prepare(testnet, plan)
    honest = [name for name in testnet.nodes if name not in dishonest]
    fork_launcher(testnet.run)
    try:
        for name, cheat in dishonest.items():
            fork_node(processes.launcher_client(testnet), testnet.home(name), "tests.economy.dishonest:main", cheat)
        processes.up(testnet, honest)
        witness = testnet.home(honest[0])
        eventually("all tasks have ended", lambda: _has_ended(witness))
    finally:
        processes.down(testnet)
    return _outcome(testnet, witness, tuple(dict.fromkeys((*_clients(testnet, plan), *dishonest))))


def _clients(testnet: Testnet, plan: Plan) -> dict[str, str]:
    """What the clients that cheat do."""
    return dict(zip(testnet.nodes[len(testnet.nodes) - len(plan.clients) :], plan.clients, strict=True))


def _prepare(testnet: Testnet, plan: Plan) -> dict[str, str]:
    """Give homes their genesis and data; which nodes are dishonest, and how."""
    clients = _clients(testnet, plan)
    dishonest = {name: cheat for name, cheat in clients.items() if cheat in CHEATS}
    (task,) = testnet.homes[0].load_genesis().tasks
    assert task.terms is not None, "the task is a contract"
    centres = [testnet.home(name).load_account() for name, cheat in dishonest.items() if ValueModels in CHEATS[cheat]]
    terms = replace(task.terms, centres=tuple(centres), unseal_ms=PATIENCE_MS, value_ms=PATIENCE_MS)
    text = format_genesis(replace(testnet.homes[0].load_genesis(), tasks=(replace(task, terms=terms),)))
    for home in testnet.homes:
        home.genesis_file.write_text(text, encoding="utf-8")
    if plan.has_large_site:
        enlarge_last([home.shard for home in testnet.homes])
    for change in CHANGES.keys() & set(clients.values()):
        CHANGES[change]([testnet.home(name).shard for name, cheat in clients.items() if cheat == change])
    if plan.requester:
        (name,) = (home.root.name for home in testnet.homes if home.load_account() == task.requester)
        dishonest[name] = plan.requester
    return dishonest


def _has_ended(home: Home) -> bool:
    """Whether a node says that no task goes on."""
    found = processes.status_of(home)
    if found.rpc is None:
        return False
    try:
        with client_at(home, found.rpc) as client:
            return all(task["status"] in ENDED for task in client.call("tasks"))
    except UnreachableError, RpcError:
        return False


def _outcome(testnet: Testnet, witness: Home, cheats: tuple[str, ...]) -> Outcome:
    names = {home.load_account(): home.root.name for home in testnet.homes}
    with read_only_store(witness) as store:
        escrow, state = store.genesis.tasks[0].escrow, store.load_state()
    (task,) = all_tasks(state)
    rounds = [settled for _, settled in SETTLED.scan(state, task.id)]
    models, offices = _incomes(state, task, rounds)
    valuation = VALUATIONS.get(state, task.id)
    centres = valuation.centres if valuation is not None and valuation.losses else ()
    excluded = Counter(client.account for settled in rounds for client in settled.clients if client.cluster < 0)
    pool = {names[AccountId(key[len(task.id) :])]: worth.amount for key, worth in SHAPLEY_VALUES.scan(state, task.id)}
    return Outcome(
        incomes={name: Income(models[account] / TOKEN, offices[account] / TOKEN) for account, name in names.items()},
        cheats=cheats,
        accuracy=_accuracy(testnet, witness, rounds),
        status=task.status.name.lower(),
        rounds=len(rounds),
        unpaid=1 - (sum(models.values()) + sum(offices.values())) / escrow,
        centres=tuple(names[account] for account in centres),
        excluded={names[account]: count for account, count in excluded.items()},
        pool={name: amount / (sum(pool.values()) or 1) for name, amount in pool.items()},
        samples={names[client.account]: client.samples for settled in rounds[:1] for client in settled.clients},
    )


def _incomes(
    state: StateReader, task: Task, rounds: Sequence[SettledRound]
) -> tuple[Counter[AccountId], Counter[AccountId]]:
    """What accounts have earned with their models, and in offices."""
    models: Counter[AccountId] = Counter()
    offices: Counter[AccountId] = Counter()
    for settled in rounds:
        for client in settled.clients:
            models[client.account] += client.gross - client.fee
        if settled.aggregation is not None:
            offices[settled.aggregation.aggregator] += settled.aggregator_income
    for key, worth in SHAPLEY_VALUES.scan(state, task.id):
        models[AccountId(key[len(task.id) :])] += worth.amount
    valuation = VALUATIONS.get(state, task.id)
    if valuation is not None and valuation.centre_income:
        offices[valuation.centres[0]] += valuation.centre_income
    return models, offices


def _accuracy(testnet: Testnet, witness: Home, rounds: Sequence[SettledRound]) -> float:
    """Of the last common model, on the global test set; of the initial one where nobody has aggregated."""
    specification = witness.load_genesis().tasks[0].specification
    outputs = [settled.aggregation.outputs[-1] for settled in rounds if settled.aggregation is not None]
    model = BlobStore(witness.blobs).get(outputs[-1] if outputs else specification.initial_model)
    data = load_shard(testnet.directory / "test.npz").test
    return evaluate(architecture(specification.architecture), model, data).accuracy
