"""The figures behind a task's contribution pay: validation losses by round, reputation scores, and the formula."""

from collections.abc import Sequence

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import Election
from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.consensus.economy.reputation import POINT
from bflnode.consensus.economy.round_pay import earning_positions, pays_by_shapley
from bflnode.consensus.economy.shapley import gains, unpacked
from bflnode.consensus.economy.shapley_phases import players, valued_rounds
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.task_tables import VALUATIONS, ShapleyEvaluation, Stage
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.learning_types import WorthTerms
from bflnode.node.api.statement import RoundLoss, Statement
from bflnode.node.chain.task_reputation import entries_during, score_of, task_bars
from bflnode.node.support.formatting import plain_tokens

_MICRO = 10**6


def round_losses(rounds: Sequence[SettledRound], valuation: ShapleyEvaluation) -> dict[int, tuple[int, int]]:
    """The losses with no update and with all, by index of each valued round that was aggregated; see `coalitions`."""
    played, values = [index for index, one in enumerate(players(rounds)) if one], unpacked(valuation.losses)
    return {index: (values[2 * place], values[2 * place + 1]) for place, index in enumerate(played)}


def with_evaluation(state: StateReader, task: Task, statement: Statement) -> Statement:
    """A statement with the reputation scores that the task used, its bars, and the losses that its centre found."""
    scores = _scores(state, task, [site["account"] for site in statement["sites"]])
    valuation, losses, centre = VALUATIONS.get(state, task.id), list[RoundLoss](), None
    if valuation is not None and valuation.stage is Stage.DONE and valuation.losses:
        rounds, centre = valued_rounds(state, task), account_text(valuation.centres[0])
        counting = {gain.round for gain in gains(players(rounds), valuation.losses)}
        losses = [
            {"round": rounds[index].slot.number, "before": before, "after": after, "counts": index in counting}
            for index, (before, after) in round_losses(rounds, valuation).items()
        ]
    sites = [site.copy() for site in statement["sites"]]
    for site in sites:
        site["reputation"] = scores.get(site["account"])
    return {**statement, "sites": sites, "losses": losses, "centre": centre, "barred": task_bars(state, task)}


def _scores(state: StateReader, task: Task, accounts: Sequence[str]) -> dict[str, float]:
    """The scores by which a task paid, or drew its race. Only those that its last round lacks are replayed."""
    if task.terms is None or not (pays_by_shapley(task.terms) or task.terms.election is Election.RACE):
        return {}
    scores: dict[str, float] = {}
    if pays_by_shapley(task.terms) and (last := SETTLED.get(state, settled_key(task.id, last_settled(state, task)))):
        paid = (last.clients[position] for position in earning_positions(last))
        scores = {account_text(client.account): client.standing / POINT for client in paid}
    entries = entries_during(state, task, [parse_account(account) for account in accounts if account not in scores])
    return scores | {account_text(account): score_of(entry) for account, entry in entries.items()}


def contribution_derivation(terms: WorthTerms) -> list[str]:
    """A contribution payout from the recorded losses, with all their digits; empty unless those have decided it."""
    value, total, amount = terms["worth"], terms.get("worths"), terms["amount"]
    if value is None or not total or amount is None:
        return []
    lines = [
        "A gain is the validation loss of a coalition without the client, less that with it (Wang et al., eq. 1). "
        "Each counted round takes the mean of two gains: as the only client, and as the last one."
    ]
    for one in terms["rounds"]:
        alone, last, before, after = one["alone"], one["last"], one["loss_before"], one["loss_after"]
        if alone is not None and last is not None and before is not None and after is not None:
            differences = f"({_nats(before)} - {_nats(before - alone)}) + ({_nats(after + last)} - {_nats(after)})"
            lines.append(f"Round {one['number']}: ({differences}) / 2 = {_nats((alone + last) / 2)}")
    return [
        *lines,
        f"Their sum, {_nats(value)}, is the client's Shapley value. All positive values add up to {_nats(total)}; "
        "eq. 2 divides by the loss of all clients instead, so its shares need not add up to the pool.",
        f"The contribution payout is {plain_tokens(terms['pot'])} * {_nats(max(value, 0))} / {_nats(total)} = "
        f"{plain_tokens(amount)} tokens, rounded down. The total incentive (eq. 3) adds each round's reputation pay.",
    ]


def _nats(micronats: float) -> str:
    return f"{micronats / _MICRO:z.6f}"
