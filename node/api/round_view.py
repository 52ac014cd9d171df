"""The view of a learning round that commands, the dashboard and JSON share: its types, and its summary in words.

`queries.rounds.round_view` fills it in. Units are those of `chain_types`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Literal, NotRequired, TypeAlias, TypedDict

from bflnode.node.support.formatting import listed, plain_tokens, short

from .bars import Bar, bars_text

ElectionMethod: TypeAlias = Literal["cacc", "race", "stake"]

Fact: TypeAlias = tuple[str, str]

OWN_TOPIC = "this node"
"""The topic of the summary's line on the answering node."""

_ORDINALS = ("first", "second", "third")


class Candidate(TypedDict):
    """A validator that could aggregate the round. The other keys are None where the round does not record them."""

    account: str
    is_queued: bool | None
    """Whether it came from the packing queue. Otherwise it was drawn, with a chance in proportion to `weight`."""
    stake: int | None
    reputation: float | None
    """Its score with the requester at the time of the draw, in points; only in a race."""
    weight: int | None
    """The stake, and in a race stake times (1 + reputation), where a negative reputation counts as 0."""


class RoundElection(TypedDict):
    """How the aggregator of the round's last attempt was elected."""

    method: ElectionMethod
    candidates: list[Candidate]
    """In the order in which they could act; empty for a round that ended before edition 8."""


class ViewClient(TypedDict):
    """A client's part in the round."""

    account: str
    is_own: bool
    samples: int | None
    """None if the task does not publish them."""
    epsilon: float | None
    """Its privacy loss up to this round; None without differential privacy."""
    model: str | None
    """The hash that it revealed."""
    commitment: str | None
    recomputed: str | None
    """The commitment that the answering node has computed from the reveal; None without a reveal."""
    matches: bool | None
    commit: str | None
    reveal: str | None
    """Both are transaction ids."""
    commit_height: int | None
    reveal_height: int | None
    """Both heights are None if the node does not store that block."""
    is_aggregated: bool
    cluster: int | None
    """None also in a task without clusters."""
    is_centroid: bool
    is_tied: NotRequired[bool]
    """Whether it is as central as its cluster's centroid, which is another client."""
    is_unchanged: bool
    exclusion: str
    reason: str
    pay: int | None
    """Its net payout as a client of this round; None while the round runs."""
    contribution_pay: int | None
    """Its payout for the whole task, once the contributions are evaluated."""


class Approval(TypedDict):
    """The validators that signed an attestation of the aggregation."""

    approved: list[str]
    rejected: list[str]
    validators: int | None
    """The committee's size; None if the node lacks the round's blocks, or the validators changed meanwhile."""


class RoundPay(TypedDict):
    """The division of the round's reward. `formula` is "bfln" or "shapley"."""

    formula: str
    reward: int
    rho: int
    clients: int
    aggregator: int
    reserved: int
    """The part that is paid when the task has ended: for contributions, and to the computing centre."""
    is_evaluated: bool
    centre: str | None
    centre_income: int
    """For the whole task."""


class SummaryLine(TypedDict):
    """A line of the summary. Its text names accounts by their short ids."""

    topic: str
    text: str


class RoundView(TypedDict):
    """One learning round, from the commitments to the pay."""

    task: str
    task_name: str
    task_number: int
    repetition: int | None
    """The task's number if it is one of a testnet's repeating tasks, which share their name; else None."""
    number: int
    status: str
    own_account: str
    """The answering node's."""
    aggregator: str | None
    aggregate: str | None
    aggregate_height: int | None
    election: RoundElection
    committed_to: Literal["model", "masking key", "report"]
    """The subject of the commitments. A masked update depends on the other clients' keys, so it has no commitment."""
    has_clusters: bool
    clients: list[ViewClient]
    approval: Approval
    pay: RoundPay | None
    """None while the round runs."""
    notes: list[str]
    """Remarks on the round, and the parts that this node lacks."""
    barred: list[Bar]
    """The accounts whose reputation has kept them out of the task."""
    summary: list[SummaryLine]


class BlockRound(TypedDict):
    """A learning round that a block has transactions of."""

    task: str
    task_name: str
    task_number: int
    number: int
    view: RoundView | None
    """Only if the block has the round's aggregation."""
    note: str
    """Why an aggregation in the block did not count, or has no view; else empty."""


def summary_lines(view: RoundView) -> list[SummaryLine]:
    """The view in words, apart from its table of clients."""
    facts = (
        *_aggregator_facts(view),
        *_election_facts(view),
        *_approval_facts(view),
        ("hashes", _hash_text(view)),
        *_pay_facts(view),
        *_exclusion_facts(view["clients"]),
        *([("barred", bars_text(bars))] if (bars := view["barred"]) else []),
        *(("note", note) for note in view["notes"]),
        (OWN_TOPIC, f"{short(view['own_account'])}: {_own_text(view)}"),
    )
    return [{"topic": topic, "text": text} for topic, text in facts]


def _aggregator_facts(view: RoundView) -> Iterator[Fact]:
    if view["aggregator"] is None:
        yield "aggregator", "none: no aggregation was accepted"
        return
    text = short(view["aggregator"])
    if view["aggregate"] is None:
        text += "; it has not aggregated yet"
    elif view["aggregate_height"] is not None:
        text += f", in block {view['aggregate_height']}"
    if view["pay"] is not None:
        text += f", for {_tokens(view['pay']['aggregator'])} tokens"
    yield "aggregator", text


def _election_facts(view: RoundView) -> Iterator[Fact]:
    method, candidates = view["election"]["method"], view["election"]["candidates"]
    accounts = [one["account"] for one in candidates]
    if not candidates or candidates[0]["weight"] is None:
        rule = {
            "cacc": "by the packing queue, or by stake if the queue is empty",
            "race": "by a race, in an order drawn by stake and reputation",
            "stake": "by a draw, weighted by stake",
        }[method]
        lacking = "weights" if candidates else "order and weights"
        yield "elected", f"{rule}; rounds opened before edition 8 do not record their {lacking}"
        if candidates:
            yield "order", _names(accounts)
        return
    place = accounts.index(view["aggregator"]) if view["aggregator"] in accounts else None
    yield from _recorded_election_facts(method, candidates, place)
    if place:
        yield "passed over", f"{_names(accounts[:place])}: no accepted aggregation in time"


def _recorded_election_facts(
    method: ElectionMethod, candidates: Sequence[Candidate], place: int | None
) -> Iterator[Fact]:
    """`place` is the aggregator's among the candidates; None in a void round."""
    rank = "candidates" if place is None else _ORDINALS[place] if place < len(_ORDINALS) else f"{place + 1}th"
    if method == "race":
        floor = ", at least 1" if any((one["reputation"] or 0) < 0 for one in candidates) else ""
        yield "elected", f"{rank} in a race, drawn by weight = stake x (1 + reputation{floor})"
        yield "race order", ", ".join(_racer(one, is_spelled_out=one is candidates[0]) for one in candidates)
        return
    queued = [one["account"] for one in candidates if one["is_queued"]]
    drawn = ", ".join(
        f"{short(one['account'])} (stake {_tokens(one['stake'] or 0)})" for one in candidates if not one["is_queued"]
    )
    if not drawn:  # the record has only the queue's front
        yield "elected", f"{rank} in the packing queue, which began with {_names(queued)}"
    elif queued:
        source = "in the packing queue" if place is None or place < len(queued) else "in line, after the packing queue"
        yield "elected", f"{rank} {source}: {_names(queued)}; then by stake: {drawn}"
    else:
        cause = ", as no candidate was queued" * (method == "cacc")
        yield "elected", f"{rank} in a draw by stake{cause}: {drawn}"


def _racer(candidate: Candidate, *, is_spelled_out: bool) -> str:
    stake, reputation = _tokens(candidate["stake"] or 0), f"{candidate['reputation']:g}"
    inputs = f"stake {stake}, reputation {reputation}" if is_spelled_out else f"{stake}, {reputation}"
    return f"{short(candidate['account'])} {_tokens(candidate['weight'] or 0)} ({inputs})"


def _approval_facts(view: RoundView) -> Iterator[Fact]:
    if view["aggregate"] is None:
        return
    approval = view["approval"]
    count, total = len(approval["approved"]), approval["validators"]
    signers = f"{count}" if total is None else f"{count} of {total}"
    text = f"{signers} validator{'s' * ((total or count) != 1)} approved the aggregation"
    if view["status"] == "running":
        text += " so far"
    elif total is not None and count < total:
        text += " (over 2/3 of the stake)"
    if count and count != total:
        text += f": {_names(approval['approved'])}"
    if approval["rejected"]:
        text += f"; {_names(approval['rejected'])} rejected it"
    yield "signed", text


def _hash_text(view: RoundView) -> str:
    checked = [client for client in view["clients"] if client["matches"] is not None]
    if not checked:
        committed = sum(client["commitment"] is not None for client in view["clients"])
        return f"{committed} of {len(view['clients'])} clients have committed, and none has revealed"
    if wrong := [client["account"] for client in checked if not client["matches"]]:
        return (
            f"MISMATCH: the reveal of {_names(wrong)} does not give its commitment. No valid chain has such a "
            "record: check this node with `bflnode chain verify`"
        )
    subject = "model hash" if view["committed_to"] == "model" else view["committed_to"]
    text = f"{len(checked)} of {len(checked)} match: hash({subject}, salt) equals the commitment"
    if missing := len(view["clients"]) - len(checked):
        if view["committed_to"] == "model":  # the short form keeps to one line
            text = f"{len(checked)} of {len(checked)} match their commitments"
        text += f"; no reveal from {missing} of {len(view['clients'])} clients"
    if view["committed_to"] == "masking key":
        text += ". A masked update is computed after the commitments, so none covers its hash"
    return text


def shown_lines(view: RoundView) -> Iterator[SummaryLine]:
    """The view's `summary` with a line on the aggregation's inputs, which would move the JSON's lines.

    The aggregator's transaction lists no input hashes, unlike BFLN's: they follow from the chain.
    """
    for line in view["summary"]:
        yield line
        if line["topic"] == "hashes" and view["aggregate"] is not None:
            count = sum(client["is_aggregated"] for client in view["clients"])
            text = f"{count} model hash{'es' * (count != 1)}, derived from the reveals: the block lists none"
            yield {"topic": "inputs", "text": text}


def _pay_facts(view: RoundView) -> Iterator[Fact]:
    pay = view["pay"]
    if pay is None:
        yield "pay", "when the round is settled"
    elif not pay["reward"]:
        yield "pay", "nobody was paid"
    elif view["status"] == "void":
        yield "pay", f"{_tokens(pay['clients'])} tokens in equal shares, for the models that were revealed"
    elif pay["formula"] == "shapley":
        yield from _shapley_facts(pay)
    elif pay["formula"] != "bfln":
        yield "pay", f"{_tokens(pay['reward'])} tokens by the pay rule {pay['formula']}"
    else:
        earning = (one for one in view["clients"] if one["is_aggregated"] and not one["is_unchanged"])
        sizes = sorted(Counter(one["cluster"] for one in earning).values(), reverse=True)
        split = f"to clusters of {listed(sizes)} by size^{pay['rho']}" if len(sizes) > 1 else "in equal shares"
        yield "pay", f"{_tokens(pay['reward'])} tokens {split}, less aggregation fees"


def _shapley_facts(pay: RoundPay) -> Iterator[Fact]:
    later = "paid for the whole task" if pay["is_evaluated"] else "paid when the task has ended and is evaluated"
    yield (
        "pay",
        f"{_tokens(pay['clients'])} tokens by reputation; {_tokens(pay['reserved'])} reserved for contributions "
        f"(Shapley value) and their evaluation, {later}",
    )
    if pay["centre"] is not None:
        yield "evaluated", f"by the computing centre {short(pay['centre'])}, for {_tokens(pay['centre_income'])} tokens"


def _exclusion_facts(clients: Sequence[ViewClient]) -> Iterator[Fact]:
    """One line for each reason, with all the clients that it applies to."""
    accounts: dict[Fact, list[str]] = {}
    for client in clients:
        if client["reason"]:
            topic = "unchanged" if client["exclusion"] == "none" else "excluded"
            accounts.setdefault((topic, client["reason"]), []).append(client["account"])
    for (topic, reason), concerned in accounts.items():
        yield topic, f"{_names(concerned)}: {reason}"


def _own_text(view: RoundView) -> str:
    own = next((client for client in view["clients"] if client["is_own"]), None)
    if own is None:
        is_barred = any(bar["account"] == view["own_account"] for bar in view["barred"])
        return "not a client of this round" + ", because it is barred" * is_barred
    if own["exclusion"] != "none":
        part = "its model was excluded" if own["model"] else "it delivered no model"
        part += ", so it is no input" * (view["aggregate"] is not None and own["model"] is not None)
    elif own["is_aggregated"]:
        block = "the aggregation" if view["aggregate_height"] is None else f"block {view['aggregate_height']}"
        part = f"its model is an input of {block}"
    elif view["status"] == "void":
        part = "its model was not aggregated"
    else:
        revealed = own["matches"] is not None
        part = (
            "it has revealed" if revealed else "it has committed" if own["commitment"] else "it has not committed yet"
        )
    return part if own["pay"] is None else f"{part}; paid {_tokens(own['pay'])} tokens"


def _names(accounts: Sequence[str]) -> str:
    return ", ".join(map(short, accounts))


def _tokens(amount: int) -> str:
    """An exact amount without trailing zeros."""
    return plain_tokens(amount).rstrip("0").removesuffix(".")
