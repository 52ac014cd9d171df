"""Adds up a task's pay statement. It reads that task's records and no block, so pruning does not affect it."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from statistics import median_low

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.chain.task import MOST_MEDIAN_SAMPLES, Exclusion, SettledRound, Task
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, Amount, Hash
from bflnode.consensus.economy.round_pay import earning_positions, expected_division, pay_of, pays_by_shapley
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.state.membership import current_key, is_removed, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, current_rules, participant_key, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, Stage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.statement import SiteStatement, Statement, participant_status
from bflnode.node.task_profile import profile_of

ROUNDS_PER_REQUEST = 500
"""Rounds that one request decodes, on the thread that also runs consensus."""

MIN_CACHED_ROUNDS = 50
"""Shorter tasks are added up anew, so that a node's memory does not grow with their number."""

INCLUDED = "included"

BY_ROUNDS = "No positive Shapley value was established, so the contribution pool was divided by included rounds."


@dataclass(slots=True)
class KeyTotals:
    """One key's sums over settled rounds. `samples` and `is_at_cap` are of `last_round`."""

    outcomes: Counter[str] = field(default_factory=Counter)
    first_round: int = 0
    last_round: int = 0
    samples: int = 0
    is_at_cap: bool = False
    round_pay: Amount = 0
    aggregation_fees: Amount = 0

    def add_round(self, number: int, outcome: str, pay: Amount) -> None:
        """Count a round as a client; `outcome` is `INCLUDED`, or the reason why the round was lost."""
        self.outcomes[outcome] += 1
        self.first_round, self.last_round = self.first_round or number, number
        self.round_pay += pay


class RoundTotals:
    """The sums over a task's first `rounds` settled rounds."""

    def __init__(self) -> None:
        self.rounds = self.paid_rounds = self.reserved = 0
        self.keys: defaultdict[AccountId, KeyTotals] = defaultdict(KeyTotals)

    def add(self, task: Task, rounds: Iterable[SettledRound]) -> "RoundTotals":
        """Add the next rounds, and return this object."""
        for settled in rounds:
            self.rounds = settled.slot.number
            self.paid_rounds += settled.reward > 0
            if pays_by_shapley(task.terms):
                self.reserved += expected_division(task.specification, task.terms, settled).reserved
            if settled.aggregation is not None:
                self.keys[settled.aggregation.aggregator].aggregation_fees += settled.aggregator_income
            cap = MOST_MEDIAN_SAMPLES * median_low([client.samples for client in settled.clients] or [0])
            earning = set(earning_positions(settled))
            for position, client in enumerate(settled.clients):
                own = self.keys[client.account]
                outcome = INCLUDED if position in earning else loss_reason(client.exclusion, client.is_unchanged)
                own.add_round(self.rounds, outcome, client.gross - client.fee)
                own.samples, own.is_at_cap = client.samples, client.samples == cap
        return self


class StatementCache:
    """Keeps the sums of long tasks, so that a request reads only new rounds. Not thread-safe."""

    def __init__(self) -> None:
        self._totals: dict[Hash, RoundTotals] = {}

    def statement(self, genesis: Genesis, state: StateReader, task: Task) -> Statement | None:
        """A task's statement, or None if rounds are left for another request."""
        totals, last = self._totals.get(task.id) or RoundTotals(), last_settled(state, task)
        end = min(last, totals.rounds + ROUNDS_PER_REQUEST)
        rounds = (SETTLED.get(state, settled_key(task.id, number)) for number in range(totals.rounds + 1, end + 1))
        totals.add(task, filter(None, rounds))
        if end >= MIN_CACHED_ROUNDS or end < last:
            self._totals[task.id] = totals
        return None if end < last else task_statement(genesis, state, task, totals)


def round_totals(state: StateReader, task: Task) -> RoundTotals:
    """The sums over all settled rounds of a task."""
    return RoundTotals().add(task, (settled for _, settled in SETTLED.scan(state, task.id)))


def loss_reason(exclusion: Exclusion, is_unchanged: bool) -> str:
    """Why a client's round does not count as included."""
    if exclusion is not Exclusion.NONE:
        return exclusion.name.lower()
    return "unchanged" if is_unchanged else "void"


def task_statement(genesis: Genesis, state: StateReader, task: Task, totals: RoundTotals | None = None) -> Statement:
    """A task's statement; raises `MissingArchiveError` if the node has not received the task's archive."""
    totals = totals or round_totals(state, task)
    valuation = VALUATIONS.get(state, task.id)
    keys = {*totals.keys, *(entry.account for _, entry in PARTICIPANTS.scan(state, task.id))}
    if valuation is not None and valuation.centre_income:
        keys.add(valuation.centres[0])
    sites = [
        _site(state, task, totals, member, [key for key in reversed(lineage(state, member)) if key in keys])
        for member in sorted({current_key(state, key) for key in keys})
    ]
    deposit = task.specification.rounds * task.specification.reward
    if task.number < len(genesis.tasks):
        deposit = genesis.tasks[task.number].escrow
    requester = current_key(state, task.requester)
    is_swept = requester == treasury_account(genesis.beacon) and current_rules(state).refunds_to_pool
    paid, fees, rounding = pay_sums(sites, totals.reserved - task.reserved)
    return {
        "task": task.id.hex(),
        "number": task.number,
        "name": task.specification.name,
        "status": task.status.name.lower(),
        "pay": pay_of(task.terms).name.lower(),
        "rounds": totals.rounds,
        "has_noisy_samples": bool(task.terms and task.terms.epsilon_milli) and profile_of(task).publishes_count,
        "sites": sites,
        "deposit": deposit,
        "paid": paid,
        "fees": fees,
        "rounding": rounding,
        "refund": deposit - paid - fees - rounding - task.escrow,
        "refund_to": None if is_swept or is_removed(state, requester) else account_text(requester),
        "escrow": task.escrow,
        "reserved": task.reserved,
        "notes": pool_notes(sites),
    }


def pay_sums(sites: Sequence[SiteStatement], divided_pool: Amount) -> tuple[Amount, Amount, Amount]:
    """A statement's `paid`, `fees` and `rounding`; `divided_pool` is 0 until contributions are evaluated."""
    return (
        sum(site["round_pay"] + site["contribution_pay"] for site in sites),
        sum(site["aggregation_fees"] + site["evaluation_fee"] for site in sites),
        divided_pool - sum(site["contribution_pay"] + site["evaluation_fee"] for site in sites),
    )


def pool_notes(sites: Sequence[SiteStatement]) -> list[str]:
    """A note if the contribution pool was paid without Shapley values."""
    is_paid = any(site["contribution_pay"] for site in sites)
    return [BY_ROUNDS] if is_paid and all((site["contribution"] or 0) <= 0 for site in sites) else []


def site_row(
    account: str, status: str, keys: Sequence[KeyTotals], rounds: int, *, contribution_pay: int, evaluation_fee: int
) -> SiteStatement:
    """A member's rounds and pay from the sums of its keys. The caller adds samples and contribution."""
    outcomes = sum((key.outcomes for key in keys), Counter[str]())
    if status != "no_client":
        never = rounds + 1 if status == "active" else 1
        outcomes["late"] = min((key.first_round for key in keys if key.first_round), default=never) - 1
        if status == "expelled":
            outcomes["expelled"] = rounds - max((key.last_round for key in keys), default=0)
        outcomes["absent"] = rounds - outcomes.total()
    round_pay, aggregation_fees = sum(key.round_pay for key in keys), sum(key.aggregation_fees for key in keys)
    return {
        "account": account,
        "former_accounts": [],
        "status": status,
        "samples": None,
        "capped_from": None,
        "included_rounds": outcomes[INCLUDED],
        "lost_rounds": {reason: count for reason, count in outcomes.items() if count > 0 and reason != INCLUDED},
        "contribution": None,
        "round_pay": round_pay,
        "contribution_pay": contribution_pay,
        "aggregation_fees": aggregation_fees,
        "evaluation_fee": evaluation_fee,
        "total": round_pay + contribution_pay + aggregation_fees + evaluation_fee,
    }


def _site(
    state: StateReader, task: Task, totals: RoundTotals, member: AccountId, keys: Sequence[AccountId]
) -> SiteStatement:
    """`keys` are the member's keys in this task, oldest first."""
    entries = [entry for key in keys if (entry := PARTICIPANTS.get(state, participant_key(task.id, key)))]
    status = "no_client"
    if entries:
        is_barred = task.terms is not None and is_expelled(entries[-1])
        status = participant_status(entries[-1].misses, is_leaving=entries[-1].is_leaving, is_expelled=is_barred)
    sums, valuation = [totals.keys[key] for key in keys if key in totals.keys], VALUATIONS.get(state, task.id)
    shares = [share for key in keys if (share := SHAPLEY_VALUES.get(state, task.id + key))]
    fee = valuation.centre_income if valuation and valuation.centres and valuation.centres[0] in keys else 0
    pay = sum(share.amount for share in shares)
    site = site_row(account_text(member), status, sums, totals.rounds, contribution_pay=pay, evaluation_fee=fee)
    site["former_accounts"] = [account_text(key) for key in keys if key != member]
    if is_removed(state, member):
        site["status"] = "removed"
    if shares and valuation and valuation.stage is Stage.DONE and valuation.losses:
        site["contribution"] = sum(share.value for share in shares)
    if entries and profile_of(task).publishes_count:
        last, registered = max(sums, key=lambda key: key.last_round, default=KeyTotals()), entries[-1].samples
        site["samples"] = last.samples or registered
        site["capped_from"] = registered if last.is_at_cap and registered > last.samples else None
    return site
