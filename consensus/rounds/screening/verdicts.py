"""Update screening: which updates of a round are clipped, rejected as oversized, or found to disagree.

The aggregator publishes each update's norm and agreement, which the committee recomputes bit for bit with
`fl.aggregate.screening`. Every node derives the verdicts from these integers; start at `screen_updates`. They take
effect only when the round is settled, so a false measurement that the committee refuses harms nobody. Private sums have
an absolute bound instead, which is in `sum_bounds`.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from fractions import Fraction
from statistics import median_high, median_low

from bflnode.consensus.chain.label_grades import label_verdicts
from bflnode.consensus.chain.screen_records import (
    MAX_NORM,
    NO_REPORT,
    RECENT_ROUNDS,
    SKETCH_BYTES,
    ScreenContext,
    ScreenedUpdate,
    SiteContext,
)
from bflnode.consensus.chain.specification import AggregationFunctionId, StrategyId
from bflnode.consensus.chain.task import MOST_MEDIAN_SAMPLES, Exclusion, LearningRound, Participant, SettledRound, Task
from bflnode.consensus.chain.terms import (
    NO_BLOB,
    SECOND_TRAINING_VERSION,
    Screen,
    checks_labels,
    clips_near_median,
    has_own_loop,
    screen_of,
    training_version,
)
from bflnode.consensus.chain.transaction import AggregateBody, ScreenedAggregate, ScreenedSum, SketchedAggregate
from bflnode.consensus.codec.frozen import replace
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.rejection import Reason, Rejection
from bflnode.consensus.rounds.clustering.base_models import only_warned, previous_base
from bflnode.consensus.rounds.sums import previous_round
from bflnode.consensus.state.tables import PARTICIPANTS, participant_key
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.state.workspace import Workspace

from .label_check import failing_sites, label_report
from .opposition import AGREEING, is_learning, mark_opposed
from .sum_bounds import judge_sums

MIN_SITES = 3
"""The minimum for screening: with two updates, either could be the faulty one."""

CLIP_MULTIPLE, REJECT_MULTIPLE = 2, 10
"""Multiples of the usual norm. Clipping costs an honest site little, so only rejection needs a wide margin."""

MEDIAN_CLIP_MULTIPLE = Fraction(11, 10)
"""Replaces `CLIP_MULTIPLE` from edition 12, as a multiple of the round's own median norm. A smaller one clips more
honest updates, and a larger one lets a site above the median size drag the model."""

PEAK_MULTIPLE = 3
"""Up to this multiple of the peak norm nothing is rejected: a latecomer to a converged task still has much to learn."""

MAX_SIZE_RATIO = 100
"""The most that a sample count raises the rejection threshold. A false count gains little, as clipping remains."""

MIN_AGREEMENT_SITES = 4
"""Among three non-IID sites, an honest one too often has no similar peer."""

MIN_EXPECTED_AGREEMENT = 1_000
"""Until the median agreements add up to 0.1, the sites have no common direction to disagree with."""

AGREEMENT_DIVISOR = 6
"""A site disagrees below this fraction of the expected agreement; noise has none, and a sign flip less than none."""

SCREENED_OUT = frozenset({Exclusion.OVERSIZED, Exclusion.DISAGREES})
LEFT_OUT = SCREENED_OUT | {Exclusion.LABELS}
"""The exclusions of clients that delivered an update. They still receive a model: the global one, or their group's."""


def screen_updates(
    context: ScreenContext,
    norms: Sequence[int],
    agreements: Sequence[int],
    variance_exponents: Sequence[int] = (),
    sketches: Sequence[bytes] = (),
) -> tuple[ScreenedUpdate, ...]:
    """Screen the measured updates of `context.sites`, and return a verdict on each. At least one is always accepted."""
    median, ratios = median_norm(context, norms), _size_ratios(context)
    usual = max(median, context.recent_norm)
    tolerated = max(REJECT_MULTIPLE * usual, PEAK_MULTIPLE * context.peak_norm)
    ceiling = max(usual, MAX_NORM - 1)  # the true norm behind MAX_NORM is unknown, so it cannot be clipped
    updates = [
        ScreenedUpdate(
            position=site.position,
            norm=norm,
            agreement=agreement,
            limit=min(ceiling, int(CLIP_MULTIPLE * usual * min(ratio, Fraction(MOST_MEDIAN_SAMPLES)))),
            maximum=min(ceiling, int(tolerated * min(ratio, Fraction(MAX_SIZE_RATIO)))),
            agreement_sum=site.agreement_sum,
            expected_sum=site.expected_sum,
        )
        for site, ratio, norm, agreement in zip(context.sites, ratios, norms, agreements, strict=True)
    ]
    if context.uses_median_statistics and variance_exponents:
        measured = zip(updates, variance_exponents, strict=True)
        updates = [replace(update, variance_exponent=exponent) for update, exponent in measured]
    if context.uses_sketches and sketches:
        updates = [replace(update, sketch=sketch) for update, sketch in zip(updates, sketches, strict=True)]
        updates = _test_opposition(context, updates)
    if context.clips_near_median:  # only now: a slightly long update must not prolong an episode of opposition
        limits = (int(MEDIAN_CLIP_MULTIPLE * median * min(ratio, Fraction(MOST_MEDIAN_SAMPLES))) for ratio in ratios)
        updates = [replace(one, limit=min(ceiling, limit)) for one, limit in zip(updates, limits, strict=True)]
    if not context.is_noisy:
        updates = _test_agreement(context, updates)
    updates = _test_labels(context, updates)
    updates = _omit(updates, lambda update: update.is_opposed)
    updates = _omit(updates, lambda update: update.fails_label_check)
    return tuple(_omit(updates, lambda update: context.is_strict and update.disagrees))


def _omit(updates: list[ScreenedUpdate], fails: Callable[[ScreenedUpdate], bool]) -> list[ScreenedUpdate]:
    """Leave out the accepted updates that fail a test, provided that more than half of all updates remain."""
    reduced = [replace(one, is_omitted=True) if one.is_accepted and fails(one) else one for one in updates]
    return reduced if 2 * sum(update.is_accepted for update in reduced) > len(updates) else updates


def median_norm(context: ScreenContext, norms: Sequence[int]) -> int:
    """The upper median of a round's norms, without the sites that had nothing to learn.

    Those sites do count if the others are too few to outvote a faulty one, unless the median would then be theirs.
    """
    learning = [norm for site, norm in zip(context.sites, norms, strict=True) if norm and not site.has_trivial_labels]
    if len(learning) >= MIN_SITES or 0 < 2 * len(learning) < len(norms):
        return median_high(learning)
    return median_high(norms)


def _size_ratios(context: ScreenContext) -> list[Fraction]:
    """How much longer each update may be. A large site takes more steps; with noise, a small one has more of it."""
    counts = [site.samples for site in context.sites]
    low, high = median_low(counts), median_high(counts)
    ratios = [Fraction(high, count) if context.is_noisy else Fraction(count, low) for count in counts]
    return [max(ratio, Fraction(1)) for ratio in ratios]


def _tested(context: ScreenContext, updates: Iterable[ScreenedUpdate]) -> dict[int, ScreenedUpdate]:
    """The updates whose direction is meaningful, by position."""
    exempt = {site.position for site in context.sites if site.has_trivial_labels and context.screens_mistakes}
    return {one.position: one for one in updates if one.norm and not one.is_oversized and one.position not in exempt}


def _test_opposition(context: ScreenContext, updates: list[ScreenedUpdate]) -> list[ScreenedUpdate]:
    tested = _tested(context, updates)
    sites = [site for site in context.sites if site.position in tested]
    marked = {update.position: update for update in mark_opposed(sites, list(tested.values()), len(updates))}
    return [marked.get(update.position, update) for update in updates]


def _test_labels(context: ScreenContext, updates: list[ScreenedUpdate]) -> list[ScreenedUpdate]:
    """The joint model does not suit inputs on another scale, so such a site's report says nothing about its labels."""
    sites = zip(context.sites, updates, strict=True)
    reports = [
        NO_REPORT if update.has_outlying_statistics or site.is_only_warned else site.label_report
        for site, update in sites
    ]
    if context.is_second_version:
        failures = zip(updates, failing_sites(reports), strict=True)
        return [replace(update, fails_label_check=fails) for update, fails in failures]
    verdicts = label_verdicts(reports, [site.label_strikes for site in context.sites])
    return [
        replace(update, fails_label_check=verdict.fails, label_strikes=verdict.strikes)
        for update, verdict in zip(updates, verdicts, strict=True)
    ]


def _test_agreement(context: ScreenContext, updates: list[ScreenedUpdate]) -> list[ScreenedUpdate]:
    """Add this round to the sums of the updates that have a direction, and mark those that fall behind."""
    tested = _tested(context, updates)
    if len(tested) < MIN_AGREEMENT_SITES:
        return updates
    typical = median_low(update.agreement for update in tested.values())
    sketches = [update.sketch for update in tested.values() if update.sketch and not update.is_opposed]
    detects_convergence = bool(sketches) or context.is_second_version
    is_converged = detects_convergence and (typical < AGREEING or not is_learning(sketches))
    for position, update in tested.items():
        if update.is_opposed:  # its sums stay, so that the warning ends with the fault
            continue
        own, expected = update.agreement_sum, update.expected_sum
        if not is_converged or update.agreement >= typical > 0:
            own, expected = own + update.agreement, expected + typical
        disagrees = expected > MIN_EXPECTED_AGREEMENT and AGREEMENT_DIVISOR * own < expected
        tested[position] = replace(update, agreement_sum=own, expected_sum=expected, disagrees=disagrees)
    return [tested.get(update.position, update) for update in updates]


def opening_context(
    reader: StateReader, task: Task, participants: Sequence[Participant], dropped: Sequence[Participant] = ()
) -> ScreenContext | None:
    """The context of all clients of a round that opens; None if the round is not screened.

    The `dropped` sites take no part in the round, but still count in their groups.
    """
    specification, mode = task.specification, screen_of(task.specification, task.terms)
    if task.terms is None or mode is Screen.OFF:
        return None
    if (sums := task.terms.sums) is not None:
        counts = tuple(SiteContext(position, one.samples, NO_BLOB) for position, one in enumerate(participants))
        epsilon_milli = task.terms.epsilon_milli
        return ScreenContext(counts, is_noisy=True, sums_epsilon_milli=epsilon_milli, is_masked=sums.is_masked)
    if len(participants) < MIN_SITES:
        return None
    last = previous_round(reader, task) if specification.momentum_permille else None
    warned = only_warned(task, [*participants, *dropped])
    has_prior = specification.rule is StrategyId.PRIOR_ROWS and specification.classes > 1
    sites = tuple(
        SiteContext(
            position=position,
            samples=participant.samples,
            previous_base=previous_base(last, task.terms, participant),
            agreement_sum=participant.agreement_sum,
            expected_sum=participant.expected_sum,
            has_trivial_labels=has_prior and participant.samples in participant.histogram,
            sketch=participant.sketch,
            accepted_rounds=participant.accepted_rounds,
            is_opposed=participant.is_opposed,
            is_confirmed=participant.is_confirmed,
            label_strikes=participant.label_strikes,
            is_only_warned=participant.account in warned,
        )
        for position, participant in enumerate(participants)
    )
    is_averaged = specification.combination is AggregationFunctionId.MEAN and not has_own_loop(
        specification, task.terms
    )
    return ScreenContext(
        sites=sites,
        recent_norm=max(task.recent_norms, default=0),
        peak_norm=task.peak_norm,
        is_strict=mode is Screen.STRICT,
        is_noisy=task.terms.epsilon_milli > 0,
        screens_mistakes=task.terms.screens_mistakes,
        checks_labels=checks_labels(specification, task.terms) and task.round > 1 and not task.only_evaluates,
        uses_median_statistics=task.terms.screens_mistakes and is_averaged,
        is_second_version=training_version(task.terms) >= SECOND_TRAINING_VERSION,
        clips_near_median=clips_near_median(task.terms) and not _joins_groups(task),
    )


def _joins_groups(task: Task) -> bool:
    """Whether a task trains one model for sites that are known to differ, as the joint rounds after groups do.

    The model fits an honest minority worst, so its updates are the longest, and a clip near the median holds it back.
    """
    return task.specification.clusters == 1 and task.terms is not None and task.terms.skips_label_check


def measured_positions(found: LearningRound | SettledRound) -> tuple[int, ...]:
    """The clients whose updates were available for aggregation, before screening."""
    return tuple(verdicts_of(found)) or found.included


def context_for(found: LearningRound | SettledRound, positions: Collection[int]) -> ScreenContext | None:
    """A round's context for the clients at these positions; None if they are not screened."""
    if found.screen is None or len(positions) < (1 if found.screen.is_on_sums else MIN_SITES):
        return None
    sites = []
    for position in positions:
        client, site = found.clients[position], found.screen.sites[position]
        site = replace(site, label_report=label_report(client.revealed))
        returns_base = client.revealed is not None and client.revealed.model == client.base
        sites.append(replace(site, previous_base=NO_BLOB) if returns_base else site)
    return replace(found.screen, sites=tuple(sites))


def claimed_verdicts(current: LearningRound, body: AggregateBody) -> tuple[ScreenedUpdate, ...]:
    """The verdicts that follow from an aggregation. One without measurements claims that screening finds nothing.

    Under masks there is a single verdict, on the total.

    Raises:
        Rejection: UNSUPPORTED, WRONG_SIZE.
    """
    if not isinstance(body, (ScreenedAggregate, ScreenedSum)):
        return ()
    context = context_for(current, current.included)
    if context is None or isinstance(body, ScreenedSum) != context.is_on_sums:
        raise Rejection(Reason.UNSUPPORTED, fault="this round is not screened")
    expected = 1 if context.is_masked else len(context.sites)
    if isinstance(body, ScreenedSum):
        if len(body.measurements) != expected:
            raise Rejection(Reason.WRONG_SIZE, measurements=len(body.measurements), expected=expected)
        return judge_sums(context, body.measurements)
    if not len(body.norms) == len(body.agreements) == expected:
        raise Rejection(Reason.WRONG_SIZE, norms=len(body.norms), agreements=len(body.agreements), expected=expected)
    if not isinstance(body, SketchedAggregate):
        return screen_updates(context, body.norms, body.agreements)
    exponents, sketches = body.variance_exponents, body.sketches
    if (exponents and not context.uses_median_statistics) or (sketches and not context.uses_sketches):
        raise Rejection(Reason.UNSUPPORTED, fault="this round does not use these measurements")
    if not {len(exponents), len(sketches)} <= {0, expected} or any(len(one) != SKETCH_BYTES for one in sketches):
        raise Rejection(Reason.WRONG_SIZE, exponents=len(exponents), sketches=len(sketches), expected=expected)
    return screen_updates(context, body.norms, body.agreements, exponents, sketches)


def verdicts_of(found: LearningRound | SettledRound) -> dict[int, ScreenedUpdate]:
    """The verdicts of a round's aggregation, by the client's position."""
    return {} if found.aggregation is None else {update.position: update for update in found.aggregation.screened}


def after_screening(current: LearningRound) -> LearningRound:
    """The round with only the accepted updates included, which the aggregation's labels refer to."""
    left_out = {position: update for position, update in verdicts_of(current).items() if not update.is_accepted}
    clients = list(current.clients)
    for position, update in left_out.items():
        clients[position] = replace(clients[position], exclusion=_exclusion(update))
    included = tuple(position for position in current.included if position not in left_out)
    return replace(current, clients=tuple(clients), included=included)


def with_sketch_hash(update: ScreenedUpdate) -> ScreenedUpdate:
    """The verdict with the hash of its sketch in place of the sketch."""
    return replace(update, sketch=b"", sketch_hash=tagged_hash("sketch", update.sketch)) if update.sketch else update


def without_sketches(settled: SettledRound) -> SettledRound:
    """The round as the second version stores it. Result proofs hold this record, and go to people outside a network."""
    if settled.screen is None or not settled.screen.is_second_version:
        return settled
    screen = replace(settled.screen, sites=tuple(replace(site, sketch=b"") for site in settled.screen.sites))
    aggregation = settled.aggregation
    if aggregation is not None:
        aggregation = replace(aggregation, screened=tuple(map(with_sketch_hash, aggregation.screened)))
    return replace(settled, screen=screen, aggregation=aggregation)


def _exclusion(update: ScreenedUpdate) -> Exclusion:
    if update.is_oversized:
        return Exclusion.OVERSIZED
    return Exclusion.LABELS if update.fails_label_check else Exclusion.DISAGREES


def penalised_positions(found: LearningRound | SettledRound) -> frozenset[int]:
    """The clients whose rejection costs reputation: none unless two thirds of the updates were accepted."""
    updates = verdicts_of(found).values()
    if 3 * sum(update.is_accepted for update in updates) < 2 * len(updates):
        return frozenset()
    return frozenset(update.position for update in updates if update.is_oversized)


def _with_direction(participant: Participant, update: ScreenedUpdate) -> Participant:
    """The participant with the history that `opposition` needs, after a tested update."""
    rounds = 0 if update.is_confirmed else participant.accepted_rounds
    marked = replace(
        participant, accepted_rounds=rounds, is_opposed=update.is_opposed, is_confirmed=update.is_confirmed
    )
    if update.is_opposed:
        return marked if rounds else replace(marked, sketch=update.sketch)
    if update.is_accepted:
        return replace(marked, sketch=update.sketch, accepted_rounds=rounds + 1)
    return replace(marked, sketch=b"")  # so correcting the mistake is no reversal


def record_history(work: Workspace, current: LearningRound, task: Task) -> Task:
    """Store the agreement sums of a round that is being settled, and return the task with its median norm."""
    updates = verdicts_of(current)
    context = context_for(current, updates)
    if context is None or context.is_on_sums:  # the bound on sums needs no history
        return task
    tested = _tested(context, updates.values())
    for position, update in updates.items():
        key = participant_key(task.id, current.clients[position].account)
        participant = PARTICIPANTS.get(work.view, key)
        assert participant is not None, "participants are kept"
        summed = replace(participant, agreement_sum=update.agreement_sum, expected_sum=update.expected_sum)
        if update.sketch and position in tested:
            summed = _with_direction(summed, update)
        PARTICIPANTS.put(work.view, key, replace(summed, label_strikes=update.label_strikes))
    median = median_norm(context, [update.norm for update in updates.values()])
    recent = (*task.recent_norms, median)[-RECENT_ROUNDS:]
    return replace(task, recent_norms=recent, peak_norm=max(task.peak_norm, median))
