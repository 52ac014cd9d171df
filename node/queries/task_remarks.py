"""Remarks for a task's readers: screened updates, lone clusters, repeated models, capped weights and test splits."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from statistics import median_low

from bflnode.consensus.chain.specification import Weighting
from bflnode.consensus.chain.task import (
    MOST_MEDIAN_SAMPLES,
    Exclusion,
    LearningRound,
    RoundClient,
    SettledClient,
    SettledRound,
    Task,
    TaskStatus,
)
from bflnode.consensus.chain.terms import Pay, Screen, reports_left_out_sites, screen_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.economy.round_pay import earning_positions, pay_of
from bflnode.consensus.rounds.clustering.cluster_count import UNRELATED_GAP
from bflnode.consensus.rounds.clustering.spectral import SIMILARITY_ONE, matrix_from_triangle
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.registration import is_expelled
from bflnode.consensus.rounds.screening.verdicts import MIN_SITES, verdicts_of
from bflnode.consensus.state.archive import registrations
from bflnode.consensus.state.membership import current_key, governance, is_removed, lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, all_tasks, current_rules, settled_key
from bflnode.consensus.state.tree import StateReader, StateTree
from bflnode.node.chain.former_keys import former_keys
from bflnode.node.chain.model_sources import may_have_trained, model_sources, possible_sources, uses_initial_model
from bflnode.node.config.account_labels import account_label
from bflnode.node.config.home import Home
from bflnode.node.findings.record import SiteFinding, by_site, history_text, left_out_rounds, predicate, rounds_text
from bflnode.node.findings.screening import round_findings, spoilt_cause, task_warnings
from bflnode.node.membership.member_names import founder_names
from bflnode.node.support.formatting import listed
from bflnode.node.task_profile import profile_of

NO_STATE = StateTree()
"""Enough for a round's findings apart from an expulsion, and for its rewards unless the task is paid by worth."""

UNCHANGED = (
    "The client revealed its base model, or the same model as before. An unchanged model is aggregated and costs no "
    "round point, but earns nothing."
)

REPEATED_AS_COPY = (
    "Up to edition 4 a client's own unchanged model counts as a copy, even if its training has converged: use fewer "
    "rounds, or see `bflnode chain upgrade`."
)


def task_remarks(state: StateReader, task: Task, warnings: Sequence[SiteFinding] | None = None) -> list[str]:
    """Sentences on the task's latest archived round and on its participants. `warnings` replace `task_warnings`."""
    sites, last = by_site(task_warnings(state, task) if warnings is None else warnings), last_settled(state, task)
    current = (history_text(site) for site in sites if site[-1].round == last)
    return [*_repeats(state, task), *_capped_claims(state, task), *current]


def earlier_remarks(state: StateReader, task: Task, warnings: Sequence[SiteFinding]) -> list[str]:
    """Sentences on the sites whose `task_warnings` have ended before the latest round."""
    return [history_text(site) for site in by_site(warnings) if site[-1].round < last_settled(state, task)]


def round_remarks(found: LearningRound | SettledRound, task: Task, state: StateReader = NO_STATE) -> list[str]:
    """Sentences on one round."""
    return [*_capped_counts(found, task), *_screening(state, found, task)]


def client_findings(state: StateReader, found: LearningRound | SettledRound, position: int) -> list[SiteFinding]:
    """A round's public findings about one client, including routine ones."""
    site = account_text(found.clients[position].account)
    return [one for one in round_findings(state, found, with_routine=True) if one.site == site]


def screening_sentences(found: LearningRound | SettledRound, position: int, state: StateReader = NO_STATE) -> list[str]:
    """A sentence on one client's update, unless nothing was found."""
    text = predicate(client_findings(state, found, position))
    return [f"The client's update {text}."] if text else []


def left_out_cautions(state: StateReader, task: Task, names: Mapping[str, str]) -> list[str]:
    """A sentence for the users of a task's model if sites were left out of its rounds."""
    if task.terms is None or not reports_left_out_sites(task.terms, current_rules(state)):
        return []
    sites = by_site(one for one in task_warnings(state, task) if one.is_left_out)
    name = partial(account_label, accounts=names)
    expelled = {account_text(one.account) for _, one in PARTICIPANTS.scan(state, task.id) if is_expelled(one)}
    parts = [
        f"{site[0].subject(name)} in {rounds_text(left_out_rounds(site))}"
        + ", after which the task expelled that site" * (site[0].site in expelled)
        for site in sites
    ]
    if not parts:
        return []
    last = SETTLED.get(state, settled_key(task.id, task.round)) if task.status is TaskStatus.CANCELLED else None
    if last is not None and (spoilt := spoilt_cause(last)):
        return [f"The task has ended early, because {spoilt[0]}: see `bflnode task show {task.number}`."]
    return [f"Training left out {'; '.join(parts)}: `bflnode task show {task.number}` says why."]


def lone_positions(settled: SettledRound, task: Task) -> list[int]:
    """The clients that are alone in their clusters, beside at least one larger cluster."""
    aggregation = settled.aggregation
    if aggregation is None or not aggregation.triangle or not profile_of(task).has_clusters:
        return []
    sizes = Counter(aggregation.labels)
    lone = [one for one, label in zip(settled.included, aggregation.labels, strict=True) if sizes[label] == 1]
    return lone if len(lone) < len(settled.included) else []


def lone_cluster_sentence(settled: SettledRound, task: Task, positions: Sequence[int], subject: str) -> str:
    """Why some of the `lone_positions` are alone, by the round's similarities. `subject` names these clients."""
    assert settled.aggregation is not None, "only an aggregation has clusters"
    rows = matrix_from_triangle(settled.aggregation.triangle, len(settled.included)).tolist()
    nearest = {one: max(rows[index][:index] + rows[index][index + 1 :]) for index, one in enumerate(settled.included)}
    lone = lone_positions(settled, task)
    best = max(nearest[one] for one in positions)
    usual = median_low(value for one, value in nearest.items() if one not in lone)
    if usual - best >= UNRELATED_GAP:
        figures = f"{best / SIMILARITY_ONE:.2f} at best, against their {usual / SIMILARITY_ONE:.2f}"
        cause = f"less similar to the other clients ({figures})"
    elif task.terms is not None and task.terms.adapts_clusters:
        cause = "less similar to the other clients in earlier rounds"
    else:
        cause = f"the task requires {task.specification.clusters} clusters"
    place, whose = "is alone in its cluster", "its"
    if len(positions) > 1:
        place, whose = "each have their own cluster", "their"
    effect = f", which lowers {whose} pay" if _is_paid_less(settled, task, positions) else ""
    return f"{subject} {place}{effect}: {cause}."


def _is_paid_less(settled: SettledRound, task: Task, positions: Sequence[int]) -> bool:
    """Whether BFLN's formula paid these clients, and paid more to a member of a larger cluster."""
    gross = {one: settled.clients[one].gross for one in earning_positions(settled)}
    is_less = all(one in gross and gross[one] < max(gross.values()) for one in positions)
    return is_less and pay_of(task.terms) is Pay.BFLN


def _screening(state: StateReader, found: LearningRound | SettledRound, task: Task) -> Iterator[str]:
    compares = profile_of(task).has_clusters and screen_of(task.specification, task.terms) is not Screen.OFF
    if compares and found.aggregation is not None and not verdicts_of(found) and len(found.included) < MIN_SITES:
        yield f"The updates were not screened, which needs at least {MIN_SITES} of them."
    for findings in by_site(round_findings(state, found)):
        subject = findings[0].subject()
        yield f"{subject[0].upper()}{subject[1:]} {predicate(findings)}."


def _capped_counts(found: LearningRound | SettledRound, task: Task) -> list[str]:
    """A round's record has only the capped counts."""
    counts = [client.samples for client in found.clients]
    cap = MOST_MEDIAN_SAMPLES * median_low(counts or [0])
    if not cap or max(counts) != cap or not profile_of(task).publishes_count:
        return []
    if not _weighs_samples(task):
        return [f"A round records at most {cap:,} samples per client, {MOST_MEDIAN_SAMPLES} times the median."]
    return [f"{_cap_text(cap)}; clients at the cap: {counts.count(cap)}."]


def is_own_repeat(client: RoundClient | SettledClient, before: SettledRound | None) -> bool:
    """Whether a client was excluded as a copier for its base model, or for its own model of the round before."""
    if client.exclusion is not Exclusion.COPY or client.revealed is None:
        return False
    earlier = () if before is None else before.clients
    own = (one for one in earlier if one.account == client.account and one.exclusion is not Exclusion.COPY)
    return client.revealed.model in (client.base, *(one.revealed.model for one in own if one.revealed))


def _repeats(state: StateReader, task: Task) -> Iterator[str]:
    if task.is_converged:
        last_trained = task.round - task.has_trained  # a further round may only evaluate
        yield (
            f"The task converged in round {last_trained} of {task.specification.rounds}: for two rounds every client "
            "revealed an unchanged model, and the global model stayed the same. Unpaid rewards are refunded."
        )
        return
    number = task.round if SETTLED.get(state, settled_key(task.id, task.round)) else task.round - 1
    if number == 0 or (last := SETTLED.get(state, settled_key(task.id, number))) is None:
        return
    clients = f"of {len(last.clients)} clients"
    if unchanged := sum(client.is_unchanged for client in last.clients):
        yield (
            f"In round {number}, {unchanged} {clients} revealed an unchanged model, which is aggregated but earns "
            "nothing. Their training has converged, or does not change the weights."
        )
    if any(client.exclusion is Exclusion.COPY for client in last.clients):
        before = SETTLED.get(state, settled_key(task.id, number - 1))
        if repeated := sum(is_own_repeat(client, before) for client in last.clients):
            yield f"In round {number}, {repeated} {clients} revealed the same model again. {REPEATED_AS_COPY}"


def _capped_claims(state: StateReader, task: Task) -> Iterator[str]:
    if not (_weighs_samples(task) and current_rules(state).bounds_samples):
        return
    if task.status in (TaskStatus.DONE, TaskStatus.CANCELLED, TaskStatus.VALUING):  # departures change no weight now
        last = SETTLED.get(state, settled_key(task.id, last_settled(state, task)))
        yield from () if last is None else _capped_counts(last, task)
        return
    claims: Sequence[int] = [one.samples for _, one in PARTICIPANTS.scan(state, task.id) if not one.is_leaving]
    cap = MOST_MEDIAN_SAMPLES * median_low(claims or [0])
    if capped := sorted((claim for claim in claims if claim > cap), reverse=True):
        share, uncapped = cap / sum(min(claim, cap) for claim in claims), capped[0] / sum(claims)
        yield (
            f"{_cap_text(cap)}, which affects {len(capped)} of {len(claims)} clients: the largest has {capped[0]:,} "
            f"samples, and {share:.0%} of the weight instead of {uncapped:.0%}."
        )


def _weighs_samples(task: Task) -> bool:
    profile = profile_of(task)
    return task.specification.weighting is Weighting.SAMPLES and profile.publishes_count and profile.trains_locally


def _cap_text(cap: int) -> str:
    return f"Sample weights are capped at {cap:,}, {MOST_MEDIAN_SAMPLES} times the median"


def split_cautions(history: StateReader, task: Task, home: Home | None) -> list[str]:
    """A caution if participants trained the task's initial model under an earlier key.

    The chain does not show a home that was rebuilt with its key, nor whether a new key came with a new home.
    """
    if not governance(history).decisions or not uses_initial_model(profile_of(task)):
        return []
    candidates = possible_sources(task, all_tasks(history))
    retired = {one.id: _retired_trainers(history, one) for one in candidates}
    if not any(retired.values()):
        return []
    sources = model_sources(task, candidates, partial(may_have_trained, history))
    if not any(retired[one.id] for one in sources):
        return []
    founders = {} if home is None else founder_names(home)
    sites: set[AccountId] = set()
    changed: set[AccountId] = set()
    numbers: set[int] = set()
    for participant in registrations(history, task.id):
        key = participant.account
        earlier = {*lineage(history, key)[1:], *former_keys(history, key, founders)}
        sites.add(current_key(history, key))
        if trained := {one.number for one in sources if earlier & retired[one.id]}:
            changed.add(current_key(history, key))
            numbers |= trained
    if not changed:
        return []
    metrics = "Test metrics" if profile_of(task).has_model else "The metrics"
    tasks = f"task{'s' * (len(numbers) > 1)} {listed([str(number) for number in sorted(numbers)])}"
    return [
        f"{metrics} may be too good: {len(changed)} of {len(sites)} sites had another key in {tasks}, which trained "
        "this model. A site that was replaced or has returned with a new home has a new train/test split, so the "
        "model may have been trained on its test samples."
    ]


def _retired_trainers(state: StateReader, task: Task) -> set[AccountId]:
    """The removed or replaced keys that contributed to a task's models. Tasks without terms count no contributions."""
    trainers = (one.account for one in registrations(state, task.id) if one.included or task.terms is None)
    return {key for key in trainers if is_removed(state, key)}
