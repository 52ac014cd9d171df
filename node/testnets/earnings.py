"""What an account has earned in all tasks of a chain, and why, in a few words.

What belongs here: sums over learning rounds and valuings. Why a single payout is what it is, term by term, is in
`queries.rewards`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from bflnode.consensus.chain.task import Exclusion, SettledClient, SettledRound
from bflnode.consensus.chain.terms import Pay
from bflnode.consensus.codec.types import AccountId, Amount
from bflnode.consensus.economy.reputation_history import stored_shapley_values
from bflnode.consensus.economy.round_pay import pay_of
from bflnode.consensus.state.tables import TASKS, all_tasks
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS
from bflnode.consensus.state.tree import StateReader

LEFT_OUT = {
    Exclusion.NONE: "void",
    Exclusion.NO_COMMIT: "no model",
    Exclusion.NO_REVEAL: "not revealed",
    Exclusion.COPY: "copy",
    Exclusion.UNAVAILABLE: "unavailable",
    Exclusion.OVERSIZED: "rejected",
    Exclusion.DISAGREES: "disagrees",
    Exclusion.LABELS: "label check",
}
"""Why a client wasn't paid for a learning round, in a word or two."""


@dataclass(frozen=True, slots=True)
class Earnings:
    """An account's income, in micro-tokens.

    Attributes:
        rounds_paid: in how many learning rounds it was paid as a client.
        rounds: net payments at the end of learning rounds.
        aggregator: for aggregating.
        worth: for what its models were worth.
        centre: for valuing the models of tasks.
        why: what its income came from, in a few words.
    """

    rounds_paid: int
    rounds: Amount
    aggregator: Amount
    worth: Amount
    centre: Amount
    why: str

    @property
    def total(self) -> Amount:
        """All of it."""
        return self.rounds + self.aggregator + self.worth + self.centre


def earnings_of(state: StateReader, settled: Sequence[SettledRound], account: AccountId) -> Earnings:
    """What an account has earned.

    Args:
        state: of the chain.
        settled: the learning rounds that count.
        account: whose income.
    """
    own = [(record, client) for record in settled for client in record.clients if client.account == account]
    paid = [(record, client) for record, client in own if client.gross > 0]
    aggregated = [
        record.aggregator_income
        for record in settled
        if record.aggregation is not None and record.aggregation.aggregator == account
    ]
    valued = [valuation.centre_income for _, valuation in VALUATIONS.scan(state) if valuation.centres[:1] == (account,)]
    shapley_values = (SHAPLEY_VALUES.get(state, task.id + account) for task in all_tasks(state))
    worth = sum(found.amount for found in shapley_values if found is not None)
    texts = (
        _contribution_text(state, worth),
        _reputation_text(state, settled, paid),
        _clusters_text(state, paid),
        _missed_text(len(settled), len(paid), own),
        *_work_texts(len(aggregated), sum(income > 0 for income in valued)),
    )
    return Earnings(
        rounds_paid=len(paid),
        rounds=sum(client.gross - client.fee for _, client in paid),
        aggregator=sum(aggregated),
        worth=worth,
        centre=sum(valued),
        why=", ".join(text for text in texts if text),
    )


def _contribution_text(state: StateReader, worth: Amount) -> str:
    """The part of everything that was paid for worth; where that wasn't known learning rounds have decided."""
    ended = [valuation for _, valuation in VALUATIONS.scan(state) if valuation.pot]
    if not ended:
        return ""
    by = "contribution" if any(stored_shapley_values(state, valuation.task) for valuation in ended) else "participation"
    return f"{by} {_percent(worth, sum(valuation.pot for valuation in ended))}"


def _reputation_text(
    state: StateReader, settled: Sequence[SettledRound], paid: Sequence[tuple[SettledRound, SettledClient]]
) -> str:
    """The part of everything that was paid by reputation."""
    pot = sum(
        client.gross for record in settled if _is_paid_by(state, record, Pay.SHAPLEY) for client in record.clients
    )
    own = sum(client.gross for record, client in paid if _is_paid_by(state, record, Pay.SHAPLEY))
    return f"reputation {_percent(own, pot)}" if pot else ""


def _clusters_text(state: StateReader, paid: Sequence[tuple[SettledRound, SettledClient]]) -> str:
    """Sizes of the clusters that it was in, where these decide."""
    sizes = {
        record.aggregation.labels.count(client.cluster)
        for record, client in paid
        if record.aggregation is not None and _is_paid_by(state, record, Pay.BFLN)
    }
    return f"clusters of {' to '.join(map(str, sorted({min(sizes), max(sizes)})))}" if sizes else ""


def _missed_text(settled: int, paid: int, own: Sequence[tuple[SettledRound, SettledClient]]) -> str:
    """In how many learning rounds it was paid if not in all, and why not."""
    if paid == settled:
        return ""
    unpaid = (client for _, client in own if not client.gross)
    why = dict.fromkeys("unchanged" if client.is_unchanged else LEFT_OUT[client.exclusion] for client in unpaid)
    return f"{paid} of {settled} rounds: {' and '.join(why) or 'not registered'}"


def _work_texts(aggregated: int, valued: int) -> Iterator[str]:
    """What it did besides learning."""
    if aggregated:
        yield f"aggregated {aggregated}"
    if valued:
        yield "evaluated contributions"


def _is_paid_by(state: StateReader, record: SettledRound, pay: Pay) -> bool:
    task = TASKS.get(state, record.slot.task)
    return pay_of(None if task is None else task.terms) is pay


def _percent(part: Amount, whole: Amount) -> str:
    return f"{100 * part / whole:.0f} %"
