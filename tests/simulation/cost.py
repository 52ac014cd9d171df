"""What a learning round costs each node where nobody is faulty: `python -m tests.simulation --cost 4 8 20 64`.

Simulated nodes tell each other more than real ones, and fetch no models. Counted is what real ones would send: a
transaction goes to the next leaders alone, a certificate is one message, and a model that a member votes for has been
asked for and answered.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from random import Random

from bflnode.consensus.chain.block import ProposalMessage, Vote
from bflnode.consensus.chain.genesis import default_deadlines, default_parameters
from bflnode.consensus.chain.transaction import Available, Transaction
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tables import SETTLED
from bflnode.consensus.tendermint.collection import COLLECTED_FROM
from bflnode.fl.models.architectures import architecture
from bflnode.node.bft.batching import COMPANY_S
from bflnode.node.bft.driver import LONGEST_COMPANY
from bflnode.node.bft.transaction_relay import LEADERS

from .disk import simulated_system
from .network import Message, Pending, Weather
from .world import Setting, World, validator_keys

DIGITS = architecture("mlp/1x8x8/10")
"""The model that networks of real nodes are measured with."""

LONGEST_MS = 600_000
"""Of virtual time: a round takes some seconds."""

CALM = Weather(loss=0, duplication=0, longest_delay_ms=5, straggler_delay_ms=5)


@dataclass(frozen=True, slots=True)
class Cost:
    """Of one learning round, mean over nodes.

    Attributes:
        nodes: how many there are, all of them validators.
        models: that a node fetches, and so sends.
        messages: that it sends, those for models among them.
        size_bytes: of the messages, without models.
        blocks: that the round takes.
    """

    nodes: int
    models: float
    messages: float
    size_bytes: float
    blocks: int


class Meter:
    """Counts what arrives: an adversary that loses nothing."""

    def __init__(self, accounts: dict[int, AccountId]) -> None:
        self.messages = self.size_bytes = self.models = 0
        self._accounts = accounts
        self._known: set[object] = set()

    def loses(self, sender: int, receiver: int, message: Message) -> bool:
        match message:
            case Pending(transactions):
                for transaction in transactions:
                    self._count_transaction(transaction)
            case ProposalMessage(_, block):
                self._count(len(block.encoded))
            case Vote(kind, height, round_, _, validator) if validator != self._accounts[sender]:
                certificate = (sender, receiver, kind, height, round_)
                self._count(len(message.to_bytes()), messages=self._is_new(certificate))
            case Vote():
                self._count(len(message.to_bytes()))
        return False

    def _count_transaction(self, transaction: Transaction) -> None:
        if self._is_new(transaction.id):
            self._count(LEADERS * len(transaction.encoded), messages=LEADERS)
            if isinstance(transaction.body, Available):
                fetched = int.from_bytes(transaction.body.bitmap, "big").bit_count() - 1  # the own one is there
                self.models += fetched
                self.messages += 2 * fetched

    def _count(self, size_bytes: int, messages: int = 1) -> None:
        self.size_bytes += size_bytes
        self.messages += messages

    def _is_new(self, what: object) -> bool:
        is_new = what not in self._known
        self._known.add(what)
        return is_new


def measure(nodes: int) -> Cost:
    """Let a network learn for two rounds, and count in the second: clients register in the first."""
    parameters = default_parameters()
    setting = Setting(
        keys=validator_keys(nodes),
        stakes=(1,) * nodes,
        queue=(),
        weather=CALM,
        rounds=2,
        parameters=parameters,
        deadlines=default_deadlines(),
        collects=nodes >= COLLECTED_FROM,
        company_ms=int(min(1000 * COMPANY_S * nodes, LONGEST_COMPANY * parameters.propose_timeout_ms)),
    )
    with simulated_system() as system:
        world = World(setting, system=system, random=Random(nodes))
        chain, meter = world.nodes[0].chain, Meter(world.around.accounts)
        world.boot()
        world.run(LONGEST_MS, lambda: any(SETTLED.scan(chain.tree)))
        first, world.network.adversary = chain.height, meter
        world.run(LONGEST_MS, lambda: world.bookkeeper.has_ended(chain))
    return Cost(
        nodes, meter.models / nodes, meter.messages / nodes, meter.size_bytes / nodes, blocks=chain.height - first
    )


def show(sizes: Iterable[int]) -> None:
    """Print a table, a row as soon as it is known."""
    print("A learning round, each node:\nnodes  blocks  fetches models  sends messages    MB with models of the digits")
    for nodes in sizes:
        cost = measure(nodes)
        megabytes = (cost.size_bytes + cost.models * DIGITS.size_bytes) / 1e6
        print(f"{nodes:5}  {cost.blocks:6}  {cost.models:14.0f}  {cost.messages:14.0f}  {megabytes:4.2f}", flush=True)
