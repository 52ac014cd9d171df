"""What a client of a contract is paid by reputation and worth: each term of the formula, in numbers and in words.

A learning round pays for reputation at its end (`reputation_json`), the whole task for what models were worth once that
is known (`contribution_json`). The sentences say what these answers hold, and nothing else. `prospect_json` is for who
thinks of taking part. The formula is in `consensus.economy.shapley_pay`.

Standings are in points, worths in micro-nats, amounts in micro-tokens.
"""

from collections.abc import Mapping
from statistics import median_low

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import WHOLE, takes_size_allowance, valued_round_count
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.reputation import BAD_WEIGHT, POINT, advanced, is_barred, reputation_score
from bflnode.consensus.economy.reputation_history import entry_behind, stored_shapley_values
from bflnode.consensus.economy.round_pay import earning_positions
from bflnode.consensus.economy.shapley import gains, size_allowances
from bflnode.consensus.economy.shapley_pay import in_proportion
from bflnode.consensus.economy.shapley_phases import players, unpaid_players, valued_rounds
from bflnode.consensus.state.tables import PARTICIPANTS
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES, VALUATIONS, ShapleyEvaluation, Stage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.learning_types import Prospect, ReputationTerms, WorthRound, WorthTerms
from bflnode.node.support.formatting import plain_tokens

from .shapley import round_losses

MICRO = 10**6
"""Micro-nats in a nat."""

WAITS = {
    "learning": "the task is still training",
    "unseal": "the requester has not revealed the key of the validation set",
    "value": "a computing centre is evaluating the models",
    "judge": "the committee is verifying the computing centre's results",
}
"""Why a task isn't paid by worth yet, by stage."""


def reputation_json(state: StateReader, settled: SettledRound, task: Task, position: int) -> ReputationTerms | None:
    """What a client's standing with the requester gave it in a learning round; None where it wasn't included."""
    assert task.terms is not None, "only contracts are paid by worth"
    if position not in (earning := earning_positions(settled)):
        return None
    client = settled.clients[position]
    entry = entry_behind(state, task, client.account, client.standing)
    return {
        "standing": client.standing / POINT,
        "good": None if entry is None else entry.good,
        "bad": None if entry is None else entry.bad,
        "advance": None if entry is None else advanced(entry) / POINT,
        "standings": sum(max(settled.clients[other].standing, 0) for other in earning) / POINT,
        "clients": len(earning),
        "pot": settled.reward * task.terms.reputation // WHOLE,
        "amount": client.gross,
    }


def reputation_sentences(task: Task, terms: ReputationTerms | None) -> list[str]:
    """How a learning round's reward was divided, and what a client got for its standing."""
    assert task.terms is not None, "only contracts are paid by worth"
    assert terms is not None, "it was included"
    reward, split = task.specification.reward, task.terms
    standing = f"The client's reputation score with the requester was {terms['standing']:.3f} points"
    if terms["good"] is not None and terms["bad"] is not None:
        standing += f": {_counted(terms['good'], 'good task')}, {_counted(terms['bad'], 'bad task')}"
        standing += f" (each costs {BAD_WEIGHT} points), and a newcomer credit of {terms['advance']:.3f}"
    pot, amount = plain_tokens(terms["pot"]), plain_tokens(terms["amount"])
    shared = f"The {terms['clients']} included clients had {terms['standings']:.3f} points in total"
    if terms["standings"]:
        part = _share(max(terms["standing"], 0), terms["standings"])
        shared += f", so this client received {part} of the {pot} tokens for reputation: {amount}, rounded down."
    else:
        shared = f"No included client had a positive score, so each received {amount} of the {pot} reputation tokens."
    return [
        f"{plain_tokens(reward)} tokens were split: {_percent(split.value)} by contribution, "
        f"{_percent(split.reputation)} by reputation, {_percent(split.aggregator)} to the aggregator, "
        f"{_percent(split.centre)} to the computing centre.",
        f"{standing}.",
        shared,
    ]


def prospect_json(state: StateReader, task: Task, account: AccountId) -> Prospect | None:
    """Which part of a learning round's pay for reputation an account would have beside the present participants.

    None where nothing is paid for reputation.
    """
    if task.terms is None or not task.terms.reputation:
        return None
    others = (entry for _, entry in PARTICIPANTS.scan(state, task.id) if not entry.is_leaving)
    accounts = [account, *(entry.account for entry in others if entry.account != account)]
    standings = [reputation_score(state, task.requester, each) for each in accounts]
    pot = task.specification.reward * task.terms.reputation // WHOLE
    return {
        "account": account_text(account),
        "standing": standings[0] / POINT,
        "is_barred": is_barred(state, task.requester, account),
        "part": in_proportion(WHOLE, standings)[0] / WHOLE,
        "amount": in_proportion(pot, standings)[0],
    }


def contribution_json(state: StateReader, task: Task, account: AccountId) -> WorthTerms:
    """What an account's models were worth in a task, and what it got for that; while it isn't known, what is reserved.

    `stage` is "learning", that of the valuing, or "done". `rounds` has an entry for each valued learning round:
    `alone` and `last` are None where it doesn't count or the model wasn't included. `by_rounds` says why the pot was
    divided by the number of rounds instead, and is empty where worth decided.
    """
    valuation = VALUATIONS.get(state, task.id)
    stage = "learning" if valuation is None else valuation.stage.name.lower()
    if valuation is None or valuation.stage is not Stage.DONE:
        return {"stage": stage, "reserved": task.reserved, "worth": None, "amount": None}
    clients = [entry for _, entry in PARTICIPANTS.scan(state, task.id) if entry.included]
    own, shapley_values = SHAPLEY_VALUES.get(state, task.id + account), stored_shapley_values(state, task.id)
    is_centre = valuation.centre_income > 0 and valuation.centres[0] == account
    return {
        "stage": stage,
        "reserved": 0,
        "worth": None if own is None or shapley_values is None else own.value,
        "worths": None if shapley_values is None else sum(max(value, 0) for value in shapley_values.values()),
        "included": next((client.included - client.unchanged for client in clients if client.account == account), 0),
        "all_included": sum(client.included - client.unchanged for client in clients),
        "pot": valuation.pot,
        "amount": 0 if own is None else own.amount,
        "centre": account_text(valuation.centres[0]) if valuation.centre_income else None,
        "centre_income": valuation.centre_income if is_centre else 0,
        "by_rounds": _why_by_rounds(valuation, shapley_values),
        "rounds": _rounds_json(state, task, valuation, account) if shapley_values is not None else [],
    }


def contribution_sentences(terms: WorthTerms) -> list[str]:
    """The summary of an account's contribution payout, and its income as the computing centre."""
    sentences = [summarise_contribution(terms)]
    if income := terms.get("centre_income"):
        sentences.append(f"As the task's computing centre, the account received {plain_tokens(income)} tokens.")
    return sentences


def clipping_sentences(task: Task, settled: SettledRound, position: int) -> list[str]:
    """The norm at which contribution evaluation clips a client's update; empty if that update is not evaluated."""
    terms = task.terms
    is_evaluated = settled.aggregation is not None and settled.slot.number <= valued_round_count(
        task.specification, terms
    )
    if terms is None or not is_evaluated or position not in settled.included:
        return []
    if not terms.has_size_allowance:
        kind = "from before edition 10" if takes_size_allowance(terms) else "on sums or with differential privacy"
        return [
            "Contribution evaluation clips every update at the round's median L2 norm: "
            f"a task {kind} has no size allowance for large sites."
        ]
    samples = [settled.clients[other].samples for other in settled.included]
    allowance = size_allowances(terms, samples)[settled.included.index(position)] / PERMILLE
    return [
        f"Contribution evaluation clips this update at {allowance:.2f} times the round's median L2 norm. This size "
        f"allowance is the square root of the client's recorded samples ({settled.clients[position].samples:,}) over "
        f"the median ({median_low(samples):,}), limited to between 1 and 2."
    ]


def summarise_contribution(terms: WorthTerms) -> str:
    """One sentence on an account's contribution to a whole task, and the resulting payout."""
    if terms["stage"] != "done":
        reserved = plain_tokens(terms["reserved"])
        return f"Contributions are not evaluated yet ({reserved} tokens reserved): {WAITS[terms['stage']]}."
    if not terms["included"]:
        return "No new model of this account was aggregated in the task, so it has no contribution payout."
    assert terms["amount"] is not None, "the task is evaluated"
    paid = f"{plain_tokens(terms['amount'])} of the {plain_tokens(terms['pot'])} tokens in the contribution pool"
    if terms["by_rounds"]:
        models = f"{terms['included']} of {terms['all_included']} aggregated models"
        return f"{terms['by_rounds']}, so the client was paid by participation: {paid}, for {models}."
    assert terms["worth"] is not None, "contributions decided the payout"
    assert terms["worths"] is not None, "contributions decided the payout"
    share = f"{_share(terms['worth'], terms['worths'])} of all positive contributions"
    remark = share if terms["worth"] >= 0 else "a negative total counts as zero"
    return f"The client contributed {_nats(terms['worth'])} over the task ({remark}) and received {paid}."


def _rounds_json(state: StateReader, task: Task, valuation: ShapleyEvaluation, account: AccountId) -> list[WorthRound]:
    """An account's gains in each valued learning round."""
    rounds = valued_rounds(state, task)
    found = tuple(gains(players(rounds), valuation.losses))
    unpaid = unpaid_players(rounds)
    own = {gain.round: gain for gain in found if gain.account == account and (gain.round, account) not in unpaid}
    counting, losses = {gain.round for gain in found}, round_losses(rounds, valuation)
    return [
        {
            "number": settled.slot.number,
            "included": account in players([settled])[0],
            "counts": index in counting,
            "alone": own[index].alone if index in own else None,
            "last": own[index].last if index in own else None,
            "loss_before": losses[index][0] if index in losses else None,
            "loss_after": losses[index][1] if index in losses else None,
        }
        for index, settled in enumerate(rounds)
    ]


def _why_by_rounds(valuation: ShapleyEvaluation, shapley_values: Mapping[AccountId, int] | None) -> str:
    """Why worth couldn't decide; empty where it did."""
    if shapley_values is not None:
        return "" if max(shapley_values.values(), default=0) > 0 else "No client had a positive contribution"
    if valuation.key is None:
        return "The requester did not reveal the key of the validation set"
    if valuation.value is None:
        return "The committee accepted no computing centre's evaluation"
    return "The validation set was unusable"


def _nats(micronats: float) -> str:
    return f"{micronats / MICRO:.4f} nats"


def _share(part: float, whole: float) -> str:
    return f"{100 * part / whole:.1f} %"


def _percent(basis_points: int) -> str:
    return f"{basis_points / 100:g} %"


def _counted(count: int, what: str) -> str:
    return f"{count} {what}{'' if count == 1 else 's'}"
