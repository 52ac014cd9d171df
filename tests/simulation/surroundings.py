"""What a simulated node finds around it: the others, the ledger that all share, its clock."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from bflnode.consensus.codec.types import AccountId

from .network import Network
from .oracle import Oracle
from .scheduler import Scheduler
from .simulated_chain import CLOCK_START_MS, SharedLedger, SimulatedChain


@dataclass
class Surroundings:
    """What all simulated nodes share.

    Attributes:
        is_up: whether a node runs, by number.
        numbers: of all nodes that know each other.
        accounts: by number; two faces of a validator have the same.
        collects: whether leaders collect votes, however few validators there are.
        company_ms: how long leaders wait for more transactions before they build.
        are_accusations_held: whether evidence waits: a traitor that is punished at once can't do much else.
    """

    scheduler: Scheduler
    network: Network
    oracle: Oracle
    ledger: SharedLedger
    is_up: Callable[[int], bool]
    numbers: tuple[int, ...]
    accounts: dict[int, AccountId]
    random: Random
    trace: Callable[[str], None]
    decided: Callable[[SimulatedChain], None]
    collects: bool = False
    company_ms: int = 0
    are_accusations_held: bool = False

    def connected(self, number: int) -> tuple[AccountId, ...]:
        """A node's own account, and those of nodes that it has a connection to: it breaks where one way is cut."""
        cut = self.network.cut
        return tuple(
            account
            for other, account in self.accounts.items()
            if self.is_up(other) and not cut & {(number, other), (other, number)}
        )


@dataclass
class Clock:
    """How a node's clock is wrong: by so much, and by so much more with time."""

    skew_ms: int = 0
    drift_permille: int = 0

    def local_ms(self, now_ms: int) -> int:
        return CLOCK_START_MS + self.skew_ms + self.steady_ms(now_ms)

    def steady_ms(self, now_ms: int) -> int:
        """The clock that nobody sets."""
        return now_ms + now_ms * self.drift_permille // 1000

    def virtual_ms(self, duration_ms: int) -> int:
        return max(1, duration_ms * 1000 // (1000 + self.drift_permille))
