"""Rewards as JSON-ready values: who was paid what in a settled learning round, and why it is what it is.

What belongs here: amounts of every task, and the sentences for what BFLN's formula pays. Those for what is paid by
reputation and worth are in `queries.contribution`.
"""

from collections.abc import Iterator
from fractions import Fraction
from typing import Any, cast

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.task import (
    Exclusion,
    LearningRound,
    Participant,
    RoundClient,
    SettledClient,
    SettledRound,
    Task,
)
from bflnode.consensus.chain.terms import Pay
from bflnode.consensus.chain.transaction import Available, Fault
from bflnode.consensus.codec.bitmaps import has_bit
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN, AccountId, BlobId, TransactionId
from bflnode.consensus.economy.cluster_pay import Payout, Ratio, bfln_payout
from bflnode.consensus.economy.reputation import POINT
from bflnode.consensus.economy.reputation_history import stored_shapley_values
from bflnode.consensus.economy.round_pay import earning_positions, expected_division, pay_of, pays_by_shapley
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.rounds.screening.verdicts import LEFT_OUT
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, current_rules, settled_key
from bflnode.consensus.state.task_tables import SHAPLEY_VALUES
from bflnode.consensus.state.tree import StateReader
from bflnode.node.api.bars import BAR_EFFECT, Bar, bar_reason
from bflnode.node.api.learning_types import ClientReward, ContributionPayout, Place, Reward, Rewards, RewardTransactions
from bflnode.node.chain.task_reputation import task_bar
from bflnode.node.findings.record import SiteFinding, by_site, predicate
from bflnode.node.findings.screening import round_findings
from bflnode.node.support.formatting import listed, plain_tokens
from bflnode.node.task_profile import profile_of
from bflnode.storage.chain_store import ChainStore

from .contribution import (
    clipping_sentences,
    contribution_json,
    contribution_sentences,
    reputation_json,
    reputation_sentences,
    summarise_contribution,
)
from .shapley import contribution_derivation
from .task_remarks import (
    NO_STATE,
    REPEATED_AS_COPY,
    UNCHANGED,
    client_findings,
    is_own_repeat,
    lone_cluster_sentence,
    lone_positions,
)

MAX_ROUNDS_SEARCHED = 1000
"""Rounds that one request decodes to find an absent client's last round or exclusion."""

MAX_BLOCKS_SEARCHED = 500
"""Blocks of a round that are searched for votes on a model: a round has about five, more only after long waits."""

REASONS = {
    Exclusion.NO_COMMIT: (
        "The client sent no COMMIT before the phase closed: it was offline, had left the task, or its training failed "
        "or was too slow."
    ),
    Exclusion.NO_REVEAL: (
        "The client sent a COMMIT but no valid REVEAL before the phase closed; that costs a round point."
    ),
    Exclusion.COPY: "The client revealed a copied model, not its own; that costs a round point.",
    Exclusion.UNAVAILABLE: (
        "The client revealed a model, but members with at most a third of the committee's stake could fetch it; "
        "that costs a round point."
    ),
    Exclusion.OVERSIZED: "Screening rejected the client's update as oversized.",
    Exclusion.DISAGREES: "Screening left out the client's update for its direction.",
    Exclusion.LABELS: "The client failed the label check.",
}
"""Why a client was not paid, in words."""


def rewards_json(settled: SettledRound, task: Task, state: StateReader = NO_STATE) -> Rewards:
    """Who got what in a settled learning round.

    Where clients are paid by reputation and worth: also their standings, in points, and for the whole task what their
    models were worth, in micro-nats, and what they got for that. `task_reserved` is still to be paid for it.
    """
    rows = list(_client_rewards(settled, task, state))
    aggregation = settled.aggregation
    return {
        "task": task.id.hex(),
        "number": settled.slot.number,
        "attempt": settled.slot.attempt,
        "height": settled.height,
        "status": round_status(settled),
        "pay": pay_text(task),
        "reward": settled.reward,
        "reserved": expected_division(task.specification, task.terms, settled).reserved,
        "task_reserved": task.reserved,
        "aggregator": None if aggregation is None else account_text(aggregation.aggregator),
        "aggregator_income": settled.aggregator_income,
        "paid": sum(row["net"] for row in rows) + settled.aggregator_income,
        "clients": rows,
        "other_clients": list(_other_contributors(settled, task, state)),
    }


def _other_contributors(settled: SettledRound, task: Task, state: StateReader) -> Iterator[ContributionPayout]:
    shapley_values = stored_shapley_values(state, task.id) or {}
    present = {client.account for client in settled.clients}
    for _, participant in PARTICIPANTS.scan(state, task.id):
        account = participant.account
        if account not in present and (paid := SHAPLEY_VALUES.get(state, task.id + account)) is not None:
            yield {"account": account_text(account), "worth": shapley_values.get(account), "worth_income": paid.amount}


def _client_rewards(settled: SettledRound, task: Task, state: StateReader) -> Iterator[ClientReward]:
    shapley_values, earning = stored_shapley_values(state, task.id), earning_positions(settled)
    for position, client in enumerate(settled.clients):
        is_included = _is_included(settled, position)
        income = _income(settled, client.account)
        contribution_pay = SHAPLEY_VALUES.get(state, task.id + client.account)
        yield {
            "account": account_text(client.account),
            "included": is_included,
            "is_unchanged": client.is_unchanged,
            "exclusion": client.exclusion.name.lower(),
            "cluster": None if client.cluster < 0 else client.cluster,
            "gross": client.gross,
            "fee": client.fee,
            "net": client.gross - client.fee,
            "aggregator_income": income,
            "balance_before": client.balance_before,
            "balance_after": client.balance_before + client.gross - client.fee + income,
            "standing": client.standing / POINT if position in earning and pays_by_shapley(task.terms) else None,
            "worth": None if shapley_values is None else shapley_values.get(client.account),
            "worth_income": None if contribution_pay is None else contribution_pay.amount,
        }


def round_status(found: LearningRound | SettledRound) -> str:
    """Whether a learning round runs, was aggregated, or was void in every attempt."""
    if isinstance(found, LearningRound):
        return "running"
    return "void" if found.aggregation is None else "settled"


def pay_text(task: Task) -> str:
    """By which formula a task's clients are paid."""
    return pay_of(task.terms).name.lower()


def explain(
    store: ChainStore,
    found: LearningRound | SettledRound,
    task: Task,
    account: AccountId,
    participant: Participant | None,
    state: StateReader = NO_STATE,
) -> Reward:
    """Why an account got what it got in a learning round, and in the whole task where that is paid by worth.

    Args:
        store: to find the transactions that show it.
        found: the round.
        task: its task.
        account: whose reward.
        participant: its registration today, if any.
        state: after the store's tip.
    """
    clients: tuple[RoundClient | SettledClient, ...] = found.clients
    position = next((index for index, client in enumerate(clients) if client.account == account), None)
    is_valued = pays_by_shapley(task.terms)
    worth = contribution_json(state, task, account) if is_valued else None
    sites = (account_text(account), None)
    findings = [one for one in round_findings(state, found, with_routine=True) if one.site in sites]
    bar = task_bar(state, task, account) if position is None else None
    head = {
        "task": task.id.hex(),
        "number": found.slot.number,
        "attempt": found.slot.attempt,
        "status": round_status(found),
        "pay": pay_text(task),
        "client": account_text(account),
        "in_snapshot": position is not None,
        "findings": [one.to_json() for one in findings],
        "worth": worth,
        "contribution_summary": None if worth is None else summarise_contribution(worth),
        "contribution_derivation": [] if worth is None else contribution_derivation(worth),
        "bar": bar,
    }
    for_task = [] if worth is None else contribution_sentences(worth)
    if isinstance(found, LearningRound):
        explanation = [*_progress(found, position), *(_bar_sentences(bar) if bar else ()), *for_task]
        return cast(Reward, {**head, "net": None, "explanation": explanation})
    income = _income(found, account)
    if position is None:
        before = found.aggregator_balance_before if income else store.balance_at(account, found.height - 1)
        amounts = {"gross": 0, "fee": 0, "net": 0, "aggregator_income": income, "included": False}
        answer = {
            **head,
            **amounts,
            "balance_before": before,
            "balance_after": before + income,
            "transactions": _transactions(store, found, None),
            "explanation": [
                *(_bar_sentences(bar) if bar else _why_absent(state, found, task, participant)),
                *(_last_exclusion(state, found, account) if is_expelled(participant) else ()),
                *_aggregator_sentences(found, task, income),
                *for_task,
            ],
        }
        return cast(Reward, answer)
    client = found.clients[position]
    for_task = [*clipping_sentences(task, found, position), *for_task]
    net = client.gross - client.fee
    answer = {
        **head,
        "included": _is_included(found, position),
        "exclusion": client.exclusion.name.lower(),
        **_formula(found, task, position),
        "reputation": reputation_json(state, found, task, position) if is_valued else None,
        "gross": client.gross,
        "fee": client.fee,
        "net": net,
        "aggregator_income": income,
        "balance_before": client.balance_before,
        "balance_after": client.balance_before + net + income,
        "transactions": _transactions(store, found, client),
        "derivation": _derivation(found, task, position),
        "explanation": [
            *_client_sentences(store, state, found, task, position),
            *_finding_sentences(findings),
            *_aggregator_sentences(found, task, income),
            f"This pay changed the balance from {plain_tokens(client.balance_before)} to "
            f"{plain_tokens(client.balance_before + net + income)} tokens in block {found.height}."
            if net + income
            else f"The balance stayed at {plain_tokens(client.balance_before)} tokens.",
            *for_task,
        ],
    }
    return cast(Reward, answer)


def _finding_sentences(findings: list[SiteFinding]) -> Iterator[str]:
    for site in by_site(findings):
        yield f"The client's update {predicate(site)}." if site[0].site else site[0].to_json()["text"]
        if remedy := next(filter(None, (one.remedy for one in site)), ""):
            yield f"Remedy: {remedy}."


def _is_included(settled: SettledRound, position: int) -> bool:
    return settled.aggregation is not None and position in settled.included


def _included_clients(settled: SettledRound) -> str:
    count = len(earning_positions(settled))
    return "1 client" if count == 1 else f"{count} clients"


def _earning_labels(settled: SettledRound) -> list[int]:
    return [settled.clients[position].cluster for position in earning_positions(settled)]


def _income(settled: SettledRound, account: AccountId) -> int:
    is_aggregator = settled.aggregation is not None and settled.aggregation.aggregator == account
    return settled.aggregator_income if is_aggregator else 0


def _payout(settled: SettledRound, task: Task) -> Payout | None:
    """What BFLN's formula gives, where that has paid."""
    if not (labels := _earning_labels(settled)) or pay_of(task.terms) is not Pay.BFLN:
        return None
    return bfln_payout(labels, settled.reward, task.specification.rho)


def _formula(settled: SettledRound, task: Task, position: int) -> dict[str, Any]:
    """The terms of BFLN's formula for a client (eq. 7-9), and whether the task's own gives what was paid."""
    client = settled.clients[position]
    share = expected_division(task.specification, task.terms, settled).shares.get(position)
    matches = None if share is None else (share.gross, share.fee) == (client.gross, client.fee)
    if position not in (earning := earning_positions(settled)):
        return {"cluster": None, "cluster_size": None, "kappa": None, "gamma": None, "matches_formula": matches}
    payout = _payout(settled, task)
    return {
        "cluster": client.cluster,
        "cluster_size": _earning_labels(settled).count(client.cluster),
        "included_clients": len(earning),
        "rho": task.specification.rho,
        "reward": settled.reward,
        "kappa": None if payout is None else _ratio_text(payout.kappa),
        "gamma": None if payout is None else _ratio_text(payout.clients[earning.index(position)].gamma),
        "matches_formula": matches,
    }


def _ratio_text(ratio: Ratio) -> str:
    """An exact quotient of micro-tokens: it may be too large for a JSON number."""
    return f"{ratio.numerator}/{ratio.denominator}"


def _rounded_tokens(ratio: Ratio) -> str:
    return f"{float(Fraction(ratio.numerator, ratio.denominator * TOKEN)):.6f}"


def _client_sentences(
    store: ChainStore, state: StateReader, settled: SettledRound, task: Task, position: int
) -> list[str]:
    client = settled.clients[position]
    before = SETTLED.get(state, settled_key(task.id, settled.slot.number - 1))
    repeated = [REPEATED_AS_COPY] if is_own_repeat(client, before) else []
    if settled.aggregation is None:
        return [*_unaggregated_sentences(settled, client), *repeated, *([UNCHANGED] if client.is_unchanged else [])]
    if client.exclusion in LEFT_OUT:
        return ["The client received no payout."]
    if position not in settled.included:
        return [
            "The client received no payout.",
            REASONS.get(client.exclusion, "The client's model was not aggregated."),
            *_evidence(store, settled, task, position),
            *repeated,
            *(_straggler_rule(store, state, task) if client.exclusion is Exclusion.NO_COMMIT else ()),
        ]
    if client.is_unchanged:
        return ["The client received no payout.", UNCHANGED]
    if pays_by_shapley(task.terms):
        return reputation_sentences(task, reputation_json(state, settled, task, position))
    payout, labels = _payout(settled, task), _earning_labels(settled)
    if payout is None:
        return [
            f"The pay rule {pay_text(task)} divided {plain_tokens(settled.reward)} tokens among "
            f"{_included_clients(settled)}: the net payout is {plain_tokens(client.gross - client.fee)} tokens."
        ]
    own = payout.clients[earning_positions(settled).index(position)]
    sizes = [labels.count(label) for label in sorted(set(labels))]
    unchanged = len(settled.included) - len(labels)
    place = f"The client was in cluster {own.cluster}, of size {own.cluster_size}."
    clusters = f"in clusters of {listed(sizes)}"
    if not profile_of(task).has_clusters:
        clusters, place = "in equal shares", ""
    elif position in lone_positions(settled, task):
        place = lone_cluster_sentence(settled, task, [position], "The client")
    return [
        f"{plain_tokens(payout.reward)} tokens were divided among {_included_clients(settled)} whose revealed "
        f"models matched their commitments, {clusters}."
        + f" Unchanged models, of which there were {unchanged}, do not count."
        * bool(unchanged),
        f"{place} {_share_text(own.gross, sizes, task.specification.rho)}".lstrip(),
        f"Each client pays the round's aggregator a fee of {plain_tokens(own.fee)} tokens: the net payout is "
        f"{plain_tokens(own.net)} tokens.",
    ]


def _share_text(gross: int, sizes: list[int], rho: int) -> str:
    amount = f"{plain_tokens(gross)} tokens"
    if rho == 1 or len(set(sizes)) == 1:
        return f"Each client's share is {amount}."
    return f"A client of a larger cluster gets a larger share: this client's is {amount}."


def _derivation(settled: SettledRound, task: Task, position: int) -> list[str]:
    payout, earning, labels = _payout(settled, task), earning_positions(settled), _earning_labels(settled)
    if payout is None or position not in earning:
        return []
    own, rho = payout.clients[earning.index(position)], task.specification.rho
    weight = " + ".join(f"{labels.count(label)}^{rho}" for label in sorted(set(labels)))
    one_cluster = " The task has no clusters, so the formula counts all clients as one."
    reward, unit, earned = plain_tokens(payout.reward), _rounded_tokens(payout.kappa), _rounded_tokens(own.gamma)
    return [
        f"The round's reward is {reward} tokens." + one_cluster * (not profile_of(task).has_clusters),
        f"A cluster's weight is its size to the power of {rho}, so the pay per unit of weight is {reward} / ({weight}) "
        f"= {unit} tokens.",
        f"The client's cluster earned {own.cluster_size}^{rho} * {unit} = {earned} tokens, and each member {earned} / "
        f"{own.cluster_size} = {plain_tokens(own.gross)}, rounded down.",
        f"The aggregation fee is the pay per unit divided by the number of clients: {unit} / {len(labels)} = "
        f"{plain_tokens(own.fee)}.",
        "The BFLN paper calls the pay per unit kappa, and a cluster's pay Gamma (equations 7 to 9).",
    ]


def _unaggregated_sentences(settled: SettledRound, client: SettledClient) -> list[str]:
    """Why a client got something, or nothing, in a learning round whose every attempt was void."""
    paid = sum(other.gross > 0 for other in settled.clients)
    if client.gross:
        return [
            f"No attempt at learning round {settled.slot.number} was aggregated, but the models had been revealed.",
            f"The clients' share of the reward was split equally among the {paid} whose models were available: "
            f"{plain_tokens(client.gross)} tokens each, rounded down.",
        ]
    why = REASONS.get(client.exclusion)
    who = f"only the {paid} clients whose models were available were paid" if paid else "nobody was paid"
    void = f"Every attempt of learning round {settled.slot.number} was void, so {who}."
    return [void] if why is None else [void, f"In the last attempt: {why}"]


def _straggler_rule(store: ChainStore, state: StateReader, task: Task) -> Iterator[str]:
    """How long COMMIT waits. A round does not record its edition, so a task that may span an upgrade gets both."""
    if task.terms is not None and task.terms.waits_for_all:
        yield "This task waits for all clients until the deadline that `times.training` sets."
        return
    began_on_first = task.terms is None and not rules_of(store.genesis.edition).waits_by_heads
    if began_on_first:
        yield "On edition 1, a grace period starts once clients with over two thirds of the samples have committed."
    if not began_on_first or current_rules(state).waits_by_heads:
        yield (
            f"{'Since the upgrade, once' if began_on_first else 'Once'} enough clients have committed, the others get "
            "a grace period, or a multiple of their last training time if that is longer."
        )
    if current_rules(state).skips_leavers:
        yield "A task with `wait_for_all = true` waits until the commit deadline."


def _evidence(store: ChainStore, settled: SettledRound, task: Task, position: int) -> list[str]:
    """What on the chain shows why a client was left out."""
    client = settled.clients[position]
    if client.exclusion is Exclusion.COPY and client.revealed is not None:
        return [_original(settled, task, client, client.revealed.model)]
    if client.exclusion is Exclusion.UNAVAILABLE:
        if settled.opened_height <= store.base:
            return [
                f"The availability votes are not here, because this node's chain starts from a snapshot at height "
                f"{store.base}: ask a node that has all blocks (--rpc URL)."
            ]
        had, voted = _availability(store, settled, position)
        return [f"{had} of the {voted} committee members that voted could fetch the model."]
    return []


def _original(settled: SettledRound, task: Task, client: SettledClient, model: BlobId) -> str:
    for other in settled.clients:
        if other.account != client.account and other.revealed is not None and other.revealed.model == model:
            return (
                f"Client {account_text(other.account)} revealed the same model {model.hex()} and had committed to it "
                f"first (COMMIT number {other.committed.order if other.committed else 0} against "
                f"{client.committed.order if client.committed else 0})."
            )
    same = " It is the client's starting model, unchanged." if model == client.base else ""
    return f"Model {model.hex()} was seen before in task {task.specification.name}.{same}"


def _availability(store: ChainStore, settled: SettledRound, position: int) -> tuple[int, int]:
    """How many AVAILABLE votes of the attempt name a client's model, out of how many."""
    had = voted = 0
    start = max(settled.opened_height, settled.height - MAX_BLOCKS_SEARCHED)
    for block in store.blocks(start, settled.height + 1):
        for transaction in block.transactions:
            body = transaction.body
            if isinstance(body, Available) and body.slot == settled.slot:
                voted += 1
                had += has_bit(body.bitmap, position)
    return had, voted


def _aggregator_sentences(settled: SettledRound, task: Task, income: int) -> list[str]:
    if not income:
        return []
    what = f"the fees of {_included_clients(settled)}" if pay_of(task.terms) is Pay.BFLN else "its share of the reward"
    return [
        f"As the aggregator, the account received {plain_tokens(income)} tokens: {what} and the rounding remainder."
    ]


def _bar_sentences(bar: Bar) -> list[str]:
    return [f"The account has no client payout, because it is barred from this task: {bar_reason(bar)}.", BAR_EFFECT]


def _why_absent(state: StateReader, settled: SettledRound, task: Task, participant: Participant | None) -> list[str]:
    opened = f"when learning round {settled.slot.number} opened in block {settled.opened_height}"
    if participant is None:
        return ["The account received no client payout: it never registered for this task."]
    if task.terms is not None and is_expelled(participant) and not _is_later_client(state, settled, participant):
        return [
            f"The account received no client payout: it was not registered {opened}. The task has expelled it for "
            "updates that were rejected as oversized, copied or not delivered."
        ]
    history = _earlier_part(state, settled, participant.account)
    return [f"The account received no client payout: it was not registered {opened}. {history}"]


def _is_later_client(state: StateReader, settled: SettledRound, participant: Participant) -> bool:
    """Whether an account is a client of a round after `settled`, and so had not been expelled by then."""
    for number in range(settled.slot.number + 1, settled.slot.number + 1 + MAX_ROUNDS_SEARCHED):
        if (later := SETTLED.get(state, settled_key(settled.slot.task, number))) is None:
            break
        if any(client.account == participant.account for client in later.clients):
            return True
    return False


def _earlier_part(state: StateReader, settled: SettledRound, account: AccountId) -> str:
    """Whether an account that is absent from a round had left the task or had not joined it, by the rounds before."""
    for number in range(settled.slot.number - 1, 0, -1):
        earlier = SETTLED.get(state, settled_key(settled.slot.task, number))
        if earlier is None or settled.slot.number - number > MAX_ROUNDS_SEARCHED:
            return f"It was a client of no round after round {number}: it had left, or it joined later."
        client = next((one for one in earlier.clients if one.account == account), None)
        if client is not None and client.exclusion is Exclusion.NO_COMMIT:
            return (
                f"It had left after round {number}, which it missed. Three consecutive misses deregister a client; "
                "a running node then registers again."
            )
        if client is not None:
            return f"It had left after round {number}."
    return "It had not yet taken part in this task."


def _last_exclusion(state: StateReader, settled: SettledRound, account: AccountId) -> list[str]:
    """The reason for which an expelled client was excluded from its last round before `settled`."""
    task = settled.slot.task
    for number in range(settled.slot.number - 1, 0, -1)[:MAX_ROUNDS_SEARCHED]:
        if (earlier := SETTLED.get(state, settled_key(task, number))) is None:
            break
        for position, client in enumerate(earlier.clients):
            if client.account == account and client.exclusion in REASONS:
                reasons = [*_finding_sentences(client_findings(state, earlier, position))] or [
                    REASONS[client.exclusion]
                ]
                return [f"It was last excluded in learning round {number}.", *reasons]
    return ["The learning rounds in which it took part give the reasons."]


def _progress(current: LearningRound, position: int | None) -> list[str]:
    sentences = [
        f"Learning round {current.slot.number} is in phase {current.phase.name}: rewards are paid when it settles."
    ]
    if position is None:
        return [*sentences, "The account is not a client of this round: it was not registered when the round opened."]
    client = current.clients[position]
    if client.exclusion is not Exclusion.NONE:
        return [*sentences, f"The client will receive no payout. {REASONS[client.exclusion]}"]
    done = (
        "has revealed its model"
        if client.revealed
        else "has committed"
        if client.committed
        else "has not committed yet"
    )
    return [*sentences, f"The client {done}."]


def _transactions(store: ChainStore, settled: SettledRound, client: SettledClient | None) -> RewardTransactions:
    """The transactions on chain that show what happened, with their blocks."""

    def place(identifier: TransactionId) -> Place:
        found = store.place(identifier)
        return {"id": identifier.hex(), "height": None if found is None else found[0]}

    committed = None if client is None else client.committed
    revealed = None if client is None else client.revealed
    return {
        "commit": None if committed is None else place(committed.transaction),
        "reveal": None if revealed is None else place(revealed.transaction),
        "aggregate": None if settled.aggregation is None else place(settled.aggregation.transaction),
        "attestations": [
            {
                **place(vote.transaction),
                "account": account_text(vote.account),
                "verdict": "good" if vote.fault is Fault.NONE else vote.fault.name.lower(),
            }
            for vote in settled.attestations
        ],
    }
