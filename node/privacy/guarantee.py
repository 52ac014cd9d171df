"""An account's privacy loss as anybody can compute it from the chain, and the texts that state the guarantee.

The chain says who revealed a model in which round, and a task's terms say what each model costs (see
`fl.dp.accounting`). The node's own accounting, which enforces the limit, is in `accounting.budget`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import partial

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.genesis import Genesis, PastTask
from bflnode.consensus.chain.sum_terms import MAX_COHORT, Method
from bflnode.consensus.chain.task import LearningRound, Participant, SettledRound, Task, TaskStatus
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    Terms,
    is_analysis,
    is_masked,
    scores_initial_model,
    selection_of,
    sends_statistics,
    sums_of,
    terms_in_force,
)
from bflnode.consensus.codec.bitmaps import has_bit
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.archive import SUMMARIES, ClientSummary, TaskSummary
from bflnode.consensus.state.membership import lineage
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, all_tasks, participant_key, round_of
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.dp.accounting import (
    DELTA,
    LEAST_COUNTED,
    TaskCost,
    cost_at,
    delta_for,
    epsilon_at,
    right_picks,
    task_cost,
)
from bflnode.fl.sums.class_means import budget as class_means_budget
from bflnode.fl.sums.gam import budget as gam_budget
from bflnode.fl.sums.newton.budget import budget_share
from bflnode.node.api.chain_types import PrivacySpent

from .budget_text import RELATION, SITE_FIGURES, picks_text

METRIC_SHARE = 0.2
"""The part of each round's privacy loss that pays for the report on its global model. Updates get 12 % more noise."""


@dataclass(frozen=True, slots=True)
class PrivacyLoss:
    """An account's privacy loss for any one sample, as mu² of Gaussian differential privacy.

    Attributes:
        told: the loss from the models that it has trained so far.
        agreed: the loss once the tasks that it takes part in have ended.
        samples: the largest sample count that it has registered for a private task; 0 if it has taken part in none.
        has_fixed_delta: whether all those tasks have the delta of edition 4.
    """

    told: float = 0.0
    agreed: float = 0.0
    samples: int = 0
    has_fixed_delta: bool = False

    @property
    def delta(self) -> float:
        """The delta at which the epsilons hold."""
        return delta_for(self.samples, is_fixed=self.has_fixed_delta)

    @property
    def told_epsilon(self) -> float:
        """Epsilon of differential privacy for `told`."""
        return epsilon_at(self.told, self.delta)

    @property
    def agreed_epsilon(self) -> float:
        """Epsilon of differential privacy for `agreed`."""
        return epsilon_at(self.agreed, self.delta)


def epsilon_asked(terms: Terms | None) -> float:
    """Epsilon of differential privacy that all learning rounds of a task have together; 0 for ordinary training."""
    return 0.0 if terms is None else terms.epsilon_milli / 1000


def has_fixed_delta(terms: Terms | None) -> bool:
    """Whether a task's epsilon holds at the delta of edition 4."""
    return terms is not None and terms.has_fixed_delta


def task_delta(terms: Terms | None, samples: int) -> float:
    """The delta of a private task at a site that registered this count."""
    return delta_for(samples, is_fixed=has_fixed_delta(terms))


def cost_of(terms: Terms | None, samples: int) -> TaskCost:
    """The privacy loss of a whole task at a site that registered this count. An analysis registers no count."""
    if is_analysis(terms):
        return TaskCost(0.0, cost_at(epsilon_asked(terms), DELTA), DELTA)
    return task_cost(epsilon_asked(terms), samples, is_fixed=has_fixed_delta(terms))


def has_exact_sums(terms: Terms | None) -> bool:
    """Whether such sums have no noise: in an analysis or in Newton's method, without an epsilon."""
    return sends_statistics(terms) and not epsilon_asked(terms)


def rounds_share(terms: Terms | None, rounds: int, numbers: Collection[int]) -> float:
    """The part of the models' privacy loss that some of a task's rounds take. Rounds on sums are unequal."""
    if _uses(Method.CLASS_MEANS, terms):
        return sum(map(class_means_budget.budget_share, numbers))
    if _uses(Method.GAM, terms):
        return sum(gam_budget.budget_share(number, rounds) for number in numbers)
    if sends_statistics(terms):
        return sum(budget_share(number, rounds) for number in numbers)
    return len(numbers) / rounds


def _uses(method: Method, terms: Terms | None) -> bool:
    return (sums := sums_of(terms)) is not None and sums.method is method


def update_share(terms: Terms | None) -> float:
    """The part of a round's privacy loss that is left for its update."""
    return 1.0 if selection_of(terms) is None else 1 - METRIC_SHARE


def rounds_in(bitmap: bytes) -> tuple[int, ...]:
    """The rounds that a continued genesis records for a client."""
    return tuple(number for number in range(8 * len(bitmap)) if has_bit(bitmap, number))


def summed_cohort(learning: LearningRound | SettledRound) -> tuple[AccountId, ...]:
    """The cohort of a masked round whose sum counts as published, because all have revealed; otherwise empty."""
    cohort = [client for client in learning.clients if client.committed]
    return tuple(client.account for client in cohort) if all(client.revealed for client in cohort) else ()


def unconditional_epsilon(terms: Terms, clients: int, samples: int = LEAST_COUNTED) -> float:
    """A task's epsilon at a site that shares noise in a cohort of this size, if all other sites collude."""
    assert terms.sums is not None, "only sums share noise"
    cost = cost_of(terms, samples)
    return epsilon_at(cost.count + cost.models * max(1, clients - terms.sums.colluders), cost.delta)


def _loss(terms: Terms | None, samples: int, share: float) -> float:
    """The part of a task's epsilon, as mu², that a site has spent after this share of the rounds."""
    cost = cost_of(terms, samples)
    return cost.models * min(1, share) + (cost.count if has_fixed_delta(terms) else 0.0)


def is_of_table(terms: Terms | None) -> bool:
    """Whether a task is learnt from rows of a table."""
    return terms is not None and terms.schema != NO_BLOB


def told_in_public(reader: StateReader, task: Task, until: int | None = None) -> dict[AccountId, float]:
    """The most exposure that each participant's models of a task have, as anybody can find it on the chain.

    Every learning round in which a client revealed a model takes its share of the task's privacy loss. Of a round that
    was tried again the chain keeps the last attempt alone, so without masks it counts for everybody.

    Args:
        reader: the state after the last block.
        task: any.
        until: the last learning round that counts; None for all.
    """
    if not epsilon_asked(task.terms):
        return {}
    if (summary := SUMMARIES.get(reader, task.id)) is not None:
        return {client.account: _archived_loss(task, summary, client, until) for client in summary.clients}
    begun: list[LearningRound | SettledRound] = [settled for _, settled in SETTLED.scan(reader, task.id)]
    if (current := round_of(reader, task.id)) is not None and not task.only_evaluates:
        begun.append(current)
    revealed: dict[AccountId, set[int]] = defaultdict(set)
    tried_again = {task.round} if task.attempt and until is None else set()  # its next attempt may not have begun
    for one in begun:
        if until is None or one.slot.number <= until:
            senders = [client.account for client in one.clients if client.revealed]
            for account in summed_cohort(one) if is_masked(task.terms) else senders:
                revealed[account].add(one.slot.number)
            if one.slot.attempt:
                tried_again.add(one.slot.number)
    if is_masked(task.terms):
        tried_again.clear()
    share = partial(rounds_share, task.terms, task.specification.rounds)
    return {
        entry.account: _loss(task.terms, entry.samples, share(revealed[entry.account] | tried_again))
        for _, entry in PARTICIPANTS.scan(reader, task.id)
    }


def _archived_loss(task: Task, summary: TaskSummary, client: ClientSummary, until: int | None = None) -> float:
    rounds = {*rounds_in(client.revealed), *rounds_in(summary.repeated)}
    if until is not None:
        rounds = {number for number in rounds if number <= until}
    elif task.attempt and not is_masked(task.terms):
        rounds.add(task.round)
    return _loss(task.terms, client.samples, rounds_share(task.terms, task.specification.rounds, rounds))


def epsilons_told(reader: StateReader, task: Task, until: int | None = None) -> dict[AccountId, float]:
    """`told_in_public` as epsilon of differential privacy."""
    told = told_in_public(reader, task, until)
    samples = {entry.account: entry.samples for _, entry in PARTICIPANTS.scan(reader, task.id)}
    return {
        account: epsilon_at(exposure, task_delta(task.terms, samples[account])) for account, exposure in told.items()
    }


def exposure(reader: StateReader, account: AccountId, past: Iterable[PastTask] = ()) -> PrivacyLoss:
    """An account's spent and reserved privacy budget, as anybody can compute them from the chain.

    Args:
        reader: the state after the last block.
        account: whose models.
        past: the tasks of the chains that this one continues.
    """
    told, agreed, most, is_fixed = 0.0, 0.0, 0, True
    keys = lineage(reader, account)
    for old in past:
        for own in (client for client in old.clients if client.account in keys and epsilon_asked(old.terms)):
            share = rounds_share(old.terms, old.specification.rounds, rounds_in(own.revealed))
            told = agreed = told + _loss(old.terms, own.samples, share)
            most, is_fixed = max(most, own.samples), is_fixed and has_fixed_delta(old.terms)
    for task in all_tasks(reader):
        summary = SUMMARIES.get(reader, task.id)
        records: Iterable[Participant | ClientSummary | None] = (
            summary.clients_among(keys)
            if summary
            else (PARTICIPANTS.get(reader, participant_key(task.id, key)) for key in keys)
        )
        participant = next((record for record in records if record is not None), None)
        if participant is None or not (epsilon_asked(task.terms) and participant.samples):
            continue
        public = (
            {one.account: _archived_loss(task, summary, one) for one in summary.clients_among(keys)}
            if summary
            else told_in_public(reader, task)
        )
        whole = _loss(task.terms, participant.samples, 1)
        spent = min(whole, sum(public.get(key, 0.0) for key in keys))
        told += spent
        agreed += whole if _is_open(task) and not participant.is_leaving else spent
        most, is_fixed = max(most, participant.samples), is_fixed and has_fixed_delta(task.terms)
    return PrivacyLoss(told, agreed, most, is_fixed and most > 0)


WITHOUT_PRIVACY = (
    "the task trains on tables without differential privacy, so members can find out who is in yours (membership "
    "inference), most easily for persons with unusual values"
)
"""The warning for a task without noise. `benchmarks/privacy.py` measures this attack."""


EXACT = (
    "NO DIFFERENTIAL PRIVACY: the analysis publishes exact sums over all sites. Disclosure checks refuse small groups, "
    "but rare combinations of values can still identify a person"
)

EXACT_NEWTON = (
    "NO DIFFERENTIAL PRIVACY: Newton's method without noise publishes exact sums without disclosure checks, which can "
    "show the whole row of a person with a rare value"
)

EXACT_TREES = (
    "NO DIFFERENTIAL PRIVACY: boosted trees publish exact histograms of every tree node, and members can read single "
    "rows in the deep ones"
)


def privacy_text(terms: Terms | None, clients: int = 0, *, expected: int = 0) -> str:
    """What members find out from the models of a task, for who is asked to take part.

    Empty where nobody has promised anything, and data are no tables. `clients` is the largest cohort that the task
    admits, and `expected` the number of sites that it waits for, if these are known.
    """
    texts = _noise_text(terms), _masking_text(terms, clients or MAX_COHORT, expected), metrics_text(terms)
    return ". ".join(filter(None, texts))


def metrics_text(terms: Terms | None) -> str:
    """What a task with model selection publishes about the sites' test data; empty for other tasks."""
    if (selection := selection_of(terms)) is None:
        return ""
    whose = "The sites' pooled" if is_masked(terms) else "Each site's own"
    noise = f"with noise that takes {METRIC_SHARE:.0%} of the budget" if epsilon_asked(terms) else "without noise"
    text = f"{whose} test count and {selection.metric} of every round's model are published permanently, {noise}"
    if selection.trains and scores_initial_model(terms):
        text += ". This includes the initial model, whose weights the requester chose"
    if selection.min_test_samples:
        text += f". The minimum size of a site's test set is only {selection.min_test_samples}"
    return text


def site_sums_text(terms: Terms | None) -> str:
    """The disclosure notice for noisy sums; empty under masks, and for exact sums, which have their own warning."""
    is_shown = sends_statistics(terms) and epsilon_asked(terms) > 0 and not is_masked(terms)
    return "members can read each site's approximate outcome rate (or mean) from its sums" * is_shown


def _masking_text(terms: Terms | None, clients: int, expected: int) -> str:
    if terms is None or terms.sums is None or not terms.sums.is_masked:
        return ""
    if has_exact_sums(terms):
        return f"Secure aggregation sums over at least {terms.sums.min_cohort} sites, but {SITE_FIGURES}"
    colluders = terms.sums.colluders
    text = f"Secure aggregation: members see only the sum over at least {terms.sums.min_cohort} sites"
    if not terms.sums.shares_noise:
        return text
    worst = f"{unconditional_epsilon(terms, clients):.3g} with {clients} sites, the most that the task admits"
    if terms.sums.min_cohort <= expected < clients:  # a site's share of the noise follows the round's actual cohort
        worst = f"{unconditional_epsilon(terms, expected):.3g} with {expected} sites, and would be {worst}"
    return (
        f"{text}. Where a dataset's policy allows shared noise, epsilon is {epsilon_asked(terms):g} unless more than "
        f"{colluders} of the sites collude or omit their noise; if all other sites do, epsilon is {worst}"
    )


def _noise_text(terms: Terms | None) -> str:
    if has_exact_sums(terms):
        return EXACT if is_analysis(terms) else EXACT_TREES if _uses(Method.TREES, terms) else EXACT_NEWTON
    epsilon, method = epsilon_asked(terms), "Newton's method" if sends_statistics(terms) else "DP-SGD"
    method = "bounded counts and sums" if is_analysis(terms) or _uses(Method.GAM, terms) else method
    method = "sums of clipped embeddings" if _uses(Method.CLASS_MEANS, terms) else method
    if not epsilon:
        return WITHOUT_PRIVACY if is_of_table(terms) else ""
    delta = task_delta(terms, LEAST_COUNTED)
    stated = f"{delta:.2g} or less" + ("" if has_fixed_delta(terms) else " (n^-1.1 for n > 100 rows)")
    picks = picks_text(right_picks(cost_at(epsilon, delta)))
    return f"epsilon {epsilon:g} over all rounds, at delta {stated}; {method} {RELATION}. {picks.capitalize()}"


def founding_privacy_text(genesis: Genesis) -> str:
    """`privacy_text` for the first task of a genesis."""
    rules = rules_of(genesis.edition)
    if not genesis.tasks:
        return ""
    terms, specification = terms_in_force(genesis.tasks[0].terms, rules), genesis.tasks[0].specification
    return privacy_text(terms, specification.clients_max, expected=specification.clients_start)


def limit_agreed(terms: Terms | None) -> float | None:
    """`training.epsilon` of an owner who has agreed to a task; None where any owner's allows it."""
    from bflnode.node.config.settings import Training

    epsilon = epsilon_asked(terms)
    if not epsilon:
        return 0.0 if is_of_table(terms) and not is_analysis(terms) else None
    return epsilon if epsilon > Training().epsilon else None


def public_json(told: PrivacyLoss) -> PrivacySpent | None:
    """What an account has told and agreed to tell; None where it has taken part in nothing private."""
    if not told.samples:
        return None
    return {
        "epsilon": told.told_epsilon,
        "agreed_epsilon": told.agreed_epsilon,
        "delta": told.delta,
        "right_picks": right_picks(told.agreed),
    }


def limit_text(limit: float | None, delta: float) -> str:
    """The guarantee that `training.epsilon` gives over all tasks."""
    if not limit:
        return "none (training.epsilon = 0): tasks may train without noise unless a dataset's policy forbids it"
    picks = picks_text(right_picks(cost_at(limit, delta)))
    return f"epsilon {limit:g} at delta {delta:.2g} for all private tasks together (training.epsilon); then {picks}"


def _is_open(task: Task) -> bool:
    return task.status in (TaskStatus.PROPOSED, TaskStatus.REGISTRATION, TaskStatus.RUNNING)
