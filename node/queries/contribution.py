"""What a client of a contract is paid by reputation and worth: each term of the formula, in numbers and in words.

A learning round pays for reputation at its end (`reputation_json`), the whole task for what models were worth once that
is known (`worth_json`). The sentences say what these answers hold, and nothing else. `prospect_json` is for who thinks
of taking part. The formula is `payment`'s.

Standings are in points, worths in micro-nats, amounts in micro-tokens.
"""

from collections.abc import Mapping

from bflnode.consensus.economy.book import BAD_WEIGHT, POINT, advanced, is_barred, standing
from bflnode.consensus.economy.contribution import gains
from bflnode.consensus.economy.history import entry_behind, found_worths
from bflnode.consensus.economy.payment import in_proportion
from bflnode.consensus.economy.tables import VALUATIONS, WORTH, Stage, Valuation
from bflnode.consensus.economy.terms import WHOLE
from bflnode.consensus.economy.valuation import players, valued_rounds
from bflnode.consensus.keys import account_text
from bflnode.consensus.state import StateReader
from bflnode.consensus.tables import PARTICIPANTS
from bflnode.consensus.task import SettledRound, Task
from bflnode.consensus.types import AccountId
from bflnode.node.api.learning_types import Prospect, ReputationTerms, WorthRound, WorthTerms
from bflnode.node.formatting import plain_tokens

MICRO = 10**6
"""Micro-nats in a nat."""

WAITS = {
    "learning": "It still learns.",
    "unseal": "The key of its validation set is waited for.",
    "value": "A computing centre finds out what its models are worth.",
    "judge": "The committee checks what the computing centre has found.",
}
"""Why a task isn't paid by worth yet, by stage."""


def reputation_json(state: StateReader, settled: SettledRound, task: Task, position: int) -> ReputationTerms | None:
    """What a client's standing with the requester gave it in a learning round; None where it wasn't included."""
    assert task.terms is not None, "only contracts are paid by worth"
    if settled.aggregation is None or position not in settled.included:
        return None
    client = settled.clients[position]
    entry = entry_behind(state, task, client.account, client.standing)
    return {
        "standing": client.standing / POINT,
        "good": None if entry is None else entry.good,
        "bad": None if entry is None else entry.bad,
        "advance": None if entry is None else advanced(entry) / POINT,
        "standings": sum(max(settled.clients[other].standing, 0) for other in settled.included) / POINT,
        "clients": len(settled.included),
        "pot": settled.reward * task.terms.reputation // WHOLE,
        "amount": client.gross,
    }


def reputation_sentences(task: Task, terms: ReputationTerms | None) -> list[str]:
    """How a learning round's reward was divided, and what a client got for its standing."""
    assert task.terms is not None, "only contracts are paid by worth"
    assert terms is not None, "it was included"
    reward, split = task.specification.reward, task.terms
    standing = f"Its standing with the requester was {terms['standing']:.3f} points"
    if terms["good"] is not None and terms["bad"] is not None:
        standing += f": {_counted(terms['good'], 'good task')}, {_counted(terms['bad'], 'bad task')}"
        standing += f" (each costs {BAD_WEIGHT} points), and {terms['advance']:.3f} advanced"
    pot, amount = plain_tokens(terms["pot"]), plain_tokens(terms["amount"])
    shared = f"The {terms['clients']} included clients had {terms['standings']:.3f} points together"
    if terms["standings"]:
        part = _share(max(terms["standing"], 0), terms["standings"])
        shared += f", so it got {part} of the {pot} tokens for reputation: {amount}, rounded down."
    else:
        shared = f"No included client had more than 0, so all shared the {pot} tokens for reputation alike: {amount}."
    return [
        f"{plain_tokens(reward)} tokens were divided: {_percent(split.value)} by what models are worth, "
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
    standings = [standing(state, task.requester, each) for each in accounts]
    pot = task.specification.reward * task.terms.reputation // WHOLE
    return {
        "account": account_text(account),
        "standing": standings[0] / POINT,
        "is_barred": is_barred(state, task.requester, account),
        "part": in_proportion(WHOLE, standings)[0] / WHOLE,
        "amount": in_proportion(pot, standings)[0],
    }


def worth_json(state: StateReader, task: Task, account: AccountId) -> WorthTerms:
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
    own, worths = WORTH.get(state, task.id + account), found_worths(state, task.id)
    is_centre = valuation.centre_income > 0 and valuation.centres[0] == account
    return {
        "stage": stage,
        "reserved": 0,
        "worth": None if own is None or worths is None else own.value,
        "worths": None if worths is None else sum(max(value, 0) for value in worths.values()),
        "included": next((client.included for client in clients if client.account == account), 0),
        "all_included": sum(client.included for client in clients),
        "pot": valuation.pot,
        "amount": 0 if own is None else own.amount,
        "centre": account_text(valuation.centres[0]) if valuation.centre_income else None,
        "centre_income": valuation.centre_income if is_centre else 0,
        "by_rounds": _why_by_rounds(valuation, worths),
        "rounds": _rounds_json(state, task, valuation, account) if worths is not None else [],
    }


def worth_sentences(terms: WorthTerms) -> list[str]:
    """What `worth_json` says."""
    if terms["stage"] != "done":
        reserved = plain_tokens(terms["reserved"])
        return [f"For what models are worth {reserved} tokens of this task are reserved. {WAITS[terms['stage']]}"]
    assert terms["amount"] is not None, "the task is valued"
    centre = (
        [f"As the task's computing centre it got {plain_tokens(terms['centre_income'])} tokens."]
        if terms["centre_income"]
        else []
    )
    if not terms["included"]:
        return centre
    pot, amount = plain_tokens(terms["pot"]), plain_tokens(terms["amount"])
    if terms["by_rounds"]:
        part = f"{terms['included']} of {terms['all_included']}"
        paid = f"it got {amount} of the {pot} tokens that were reserved for worth, for {part} included models."
        return [f"{terms['by_rounds']}, so learning rounds decided: {paid}", *centre]
    assert terms["worth"] is not None, "worth decided"
    assert terms["worths"] is not None, "worth decided"
    in_all = f"In all it was worth {_nats(terms['worth'])}, and all clients together {_nats(terms['worths'])}"
    part = _share(max(terms["worth"], 0), terms["worths"])
    paid = f"so it got {part} of the {pot} tokens that were reserved for worth: {amount}, rounded down."
    return [*map(_round_sentence, terms["rounds"]), f"{in_all} (less than nothing counts as nothing), {paid}", *centre]


def _rounds_json(state: StateReader, task: Task, valuation: Valuation, account: AccountId) -> list[WorthRound]:
    """An account's gains in each valued learning round."""
    rounds = valued_rounds(state, task)
    found = tuple(gains(players(rounds), valuation.losses))
    own = {gain.round: gain for gain in found if gain.account == account}
    counting = {gain.round for gain in found}
    return [
        {
            "number": settled.slot.number,
            "included": account in players([settled])[0],
            "counts": index in counting,
            "alone": own[index].alone if index in own else None,
            "last": own[index].last if index in own else None,
        }
        for index, settled in enumerate(rounds)
    ]


def _round_sentence(entry: WorthRound) -> str:
    number = f"Learning round {entry['number']}"
    if not entry["counts"]:
        return f"{number} doesn't count: all clients together gained less than a tenth of what the best round gained."
    if not entry["included"]:
        return f"{number}: its model was not among the aggregated ones."
    assert entry["alone"] is not None, "its model counts"
    assert entry["last"] is not None, "its model counts"
    worth = _nats((entry["alone"] + entry["last"]) / 2)
    return (
        f"{number}: alone its model makes the loss smaller by {_nats(entry['alone'])}, as the last one by "
        f"{_nats(entry['last'])}; the mean is {worth}."
    )


def _why_by_rounds(valuation: Valuation, worths: Mapping[AccountId, int] | None) -> str:
    """Why worth couldn't decide; empty where it did."""
    if worths is not None:
        return "" if max(worths.values(), default=0) > 0 else "No client's models were worth anything"
    if valuation.key is None:
        return "The requester didn't open its validation set"
    if valuation.value is None:
        return "No computing centre found losses that the committee agreed with"
    return "The validation set was of no use"


def _nats(micronats: float) -> str:
    return f"{micronats / MICRO:.4f} nats"


def _share(part: float, whole: float) -> str:
    return f"{100 * part / whole:.1f} %"


def _percent(basis_points: int) -> str:
    return f"{basis_points / 100:g} %"


def _counted(count: int, what: str) -> str:
    return f"{count} {what}{'' if count == 1 else 's'}"
