"""Derives public findings from the chain. Only this module turns screening's flags into findings."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from bflnode.consensus.chain.screen_records import COSINE_SCALE, MAX_NORM, OUTLYING_EXPONENT, SUM_SCALE, ScreenedUpdate
from bflnode.consensus.chain.task import LearningRound, SettledRound, Task
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.registration import BROKEN_TO_LEAVE, is_expelled
from bflnode.consensus.rounds.screening.verdicts import AGREEMENT_DIVISOR, penalised_positions, verdicts_of
from bflnode.consensus.state.tables import PARTICIPANTS, SETTLED, TASKS, participant_key, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.config.home import Home
from bflnode.node.task_profile import profile_of

from .record import TOTAL, Severity, SiteFinding, stored_findings

Round = LearningRound | SettledRound

OVERSIZED, CLIPPED, LABELS, OPPOSED, DISAGREES = "oversized", "clipped", "labels", "opposed", "disagrees"
STATISTICS, SUMS_NORM, SUMS_NOISE, SUMS_COUNTS = "statistics", "sums-norm", "sums-noise", "sums-counts"

STRONG_CLIP = 1.5
"""The multiple of its limit from which a clipped update gets a remark, where updates are clipped near the median.
An update of twice the median norm is above it."""

SEARCHED_ROUNDS = 200
"""The last rounds of a task that one request decodes to find the sites that were left out."""

DATA_REMEDY = (
    "check the scale, units and labels of this site's data, and its training loss (`bflnode journal`); if the data is "
    "correct but unusual, "
)

LABEL_REMEDY = "correct this site's labels, or confirm them if they are right: `bflnode data labels` explains both"

_NODE_REMEDY = (
    "the site's node is probably broken. Remove any `training.update_scale` from its config/config.toml, reinstall "
    "bflnode if the program was changed, and restart the node"
)

GROWTH_REMEDY = (
    "the registered count stays for the whole task, so add the earlier data again with `bflnode data add --force` "
    "until the task has ended, or ask the requester for a new task"
)

_MASKED_REMEDY = (
    "each site's operator should run `bflnode health`, which says if that node's own sums were impossible; if no node "
    "says so, a task without secure aggregation names the site"
)


def round_findings(state: StateReader, found: Round, *, with_routine: bool = False) -> list[SiteFinding]:
    """The public findings of a running or settled round."""
    findings = (finding for detector in DETECTORS for finding in detector(state, found))
    return [one for one in findings if with_routine or one.severity is not Severity.ROUTINE]


def task_warnings(state: StateReader, task: Task, rounds: int = SEARCHED_ROUNDS) -> list[SiteFinding]:
    """The public warnings of a task's last round, after those of earlier rounds that left an update out."""
    last, findings = last_settled(state, task), []
    is_complete = profile_of(task).has_clusters and all(
        one.included >= last - task.has_trained for _, one in PARTICIPANTS.scan(state, task.id)
    )
    for number in range(1, last + 1)[-2 if is_complete else -rounds :]:  # the very last round may only evaluate
        if (settled := SETTLED.get(state, settled_key(task.id, number))) is not None:
            warnings = (one for one in round_findings(state, settled) if one.severity is Severity.WARNING)
            findings += [one for one in warnings if one.is_left_out or number == last]
    return findings


def private_findings(state: StateReader, task: Task, home: Home | None) -> list[SiteFinding]:
    """The findings in a node's home, without those that the chain's verdict has replaced."""
    stored = stored_findings(home, task.id)
    rounds = (SETTLED.get(state, settled_key(task.id, number)) for number in sorted({one.round for one in stored}))
    public = {one.key for settled in rounds if settled is not None for one in round_findings(state, settled)}
    return [one for one in stored if one.key not in public]


def spoilt_cause(settled: SettledRound) -> tuple[str, str] | None:
    """Why screening left a round without a result, and the remedy; None if it did not."""
    if (aggregation := settled.aggregation) is None:
        return None
    if aggregation.total is not None and not aggregation.total.is_accepted:
        return f"{TOTAL} was impossible, and masks hide which site caused it", _MASKED_REMEDY
    if aggregation.screened and not any(update.is_accepted for update in aggregation.screened):
        return "screening rejected the sums of every site", "`bflnode health` at each site gives the remedy"
    return None


def own_sums_finding(
    verdict: ScreenedUpdate, site: str, number: int, count: int, *, is_hidden: bool
) -> SiteFinding | None:
    """A site's check of its own vector before it is sent; None if the vector is possible."""
    if verdict.is_accepted:
        return None
    effect = "validators will leave it out unpaid"
    if is_hidden:
        effect = "it can spoil the round for all sites, and masks hide from the others that this site is the cause"
    return replace(
        _impossible_sums(verdict, site, number, f"{count:,} persons, the site's registered count"),
        summary="is impossible by the node's own check",
        consequence=f"it is still sent, and {effect}",
    )


def update_findings(state: StateReader, found: Round, update: ScreenedUpdate) -> list[SiteFinding]:
    """All that screening found in one update. An empty `state` only leaves out an expulsion."""
    site, number = account_text(found.clients[update.position].account), found.slot.number
    finding = partial(SiteFinding, site=site, round=number, is_left_out=not update.is_accepted)
    norm = update.norm / update.norm_scale
    norm_text = "over " * (update.norm == MAX_NORM) + f"{norm:.4g}"
    if update.is_oversized and found.screen is not None and found.screen.is_on_sums:
        persons = f"{_registered(found, [update.position]):,} persons, the site's registered count"
        impossible = _impossible_sums(update, site, number, persons)
        return [replace(impossible, consequence=_rejection_cost(state, found, update), is_left_out=True)]
    if update.is_oversized:
        maximum = update.maximum / update.norm_scale
        oversized = finding(
            kind=OVERSIZED,
            summary="was rejected as oversized",
            measurement=norm,
            limit=maximum,
            evidence=f"its L2 norm is {norm_text}, and the other sites' updates allow {maximum:.4g}",
            consequence=_rejection_cost(state, found, update),
            remedy=_data_remedy(update),
        )
        return [oversized]
    findings = []
    if update.is_clipped:
        limit = update.limit / update.norm_scale
        is_routine = found.screen is not None and found.screen.clips_near_median and norm < STRONG_CLIP * limit
        clipped = finding(
            kind=CLIPPED,
            summary="was clipped",
            measurement=norm,
            limit=limit,
            evidence=f"its L2 norm of {norm_text} was lowered to {limit:.4g}",
            consequence="that has no penalty",
            severity=Severity.ROUTINE if is_routine else Severity.REMARK,
        )
        findings.append(clipped)
    task = TASKS.get(state, found.slot.task)
    findings += _objections(finding, update, has_classes=task is None or task.specification.classes > 1)
    if update.has_outlying_statistics:
        findings.append(_outlying_statistics(finding, update))
    return findings


def _screening(state: StateReader, found: Round) -> Iterator[SiteFinding]:
    for update in verdicts_of(found).values():
        yield from update_findings(state, found, update)


def _masked_total(_state: StateReader, found: Round) -> Iterator[SiteFinding]:
    total = None if found.aggregation is None else found.aggregation.total
    if total is not None and not total.is_accepted:
        persons = f"{_registered(found, found.included):,} persons, the sum of the registered counts"
        yield replace(
            _impossible_sums(total, None, found.slot.number, persons),
            summary="was impossible",
            consequence="the round is spoilt, and nobody can be named, because masks hide each site's sums",
            remedy=_MASKED_REMEDY,
            is_left_out=True,
        )


DETECTORS: list[Callable[[StateReader, Round], Iterator[SiteFinding]]] = [_screening, _masked_total]
"""The sources of public findings."""


def _registered(found: Round, positions: Sequence[int]) -> int:
    """The round's clients have only the capped counts."""
    assert found.screen is not None, "only a screened round has verdicts"
    return sum(site.samples for site in found.screen.sites if site.position in positions)


def _impossible_sums(verdict: ScreenedUpdate, site: str | None, number: int, persons: str) -> SiteFinding:
    """The first test that a vector of sums fails. Too much noise comes first, since it lowers the other limits."""
    sums, remedy = verdict.sums, _NODE_REMEDY
    assert sums is not None, "the verdict is on sums"
    if sums.noise > verdict.max_noise:
        kind, measured, limit = SUMS_NOISE, sums.noise, verdict.max_noise
        fault = f"it reports more noise than the task can need for {persons} (standard deviation"
    elif verdict.norm > verdict.maximum:
        kind, measured, limit = SUMS_NORM, verdict.norm, verdict.maximum
        fault = f"it is too large for {persons} (L2 norm"
        remedy += f". If the site has instead imported much more data since it registered, {GROWTH_REMEDY}"
    else:
        kind, measured, limit = SUMS_COUNTS, -sums.deficit, -verdict.max_deficit
        fault = f"its counts of rows are further below zero than noise explains, for {persons} (scaled count"
    return SiteFinding(
        kind=kind,
        site=site,
        round=number,
        summary=f"was rejected as {'oversized' if kind == SUMS_NORM else 'impossible'}",
        measurement=measured / SUM_SCALE,
        limit=limit / SUM_SCALE,
        evidence=f"{fault} {_persons_text(measured)}, limit {_persons_text(limit)}; one person adds at most 1)",
        remedy=remedy,
    )


def _persons_text(measured: int) -> str:
    value = measured / SUM_SCALE
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def _rejection_cost(state: StateReader, found: Round, update: ScreenedUpdate) -> str:
    if update.position not in penalised_positions(found):
        return "it earns nothing, and costs no round point, as fewer than two thirds of the updates were accepted"
    cost = "it earns nothing, and costs a round point"
    task, account = found.slot.task, found.clients[update.position].account
    if isinstance(found, LearningRound) or not is_expelled(PARTICIPANTS.get(state, participant_key(task, account))):
        return f"{cost} ({BROKEN_TO_LEAVE} points expel the site)"
    following = SETTLED.get(state, settled_key(task, found.slot.number + 1))
    if following is not None and any(client.account == account for client in following.clients):
        return cost
    return f"{cost}, and the task has expelled the site, which can take part again only in another task"


def _objections(
    finding: Callable[..., SiteFinding], update: ScreenedUpdate, *, has_classes: bool
) -> Iterator[SiteFinding]:
    outcome = "it was left out unpaid, but costs no round point" if update.is_omitted else "it was still aggregated"
    if update.fails_label_check:
        yield finding(
            kind=LABELS,
            summary="failed the label check",
            evidence="the site reported that its labels contradict the other sites' joint model",
            consequence=outcome,
            remedy=LABEL_REMEDY,
            severity=Severity.WARNING if update.is_suspect else Severity.REMARK,
        )
    disagreement = partial(finding, summary="disagrees with the others", consequence=outcome)
    if update.is_opposed:
        first = "first check whether this site's classes are swapped or in another order; then " * has_classes
        evidence = "it is opposed to their updates, or to the site's own earlier updates"
        yield disagreement(kind=OPPOSED, evidence=evidence, remedy=first + _data_remedy(update))
    elif update.disagrees:
        agreement, expected = update.agreement_sum / COSINE_SCALE, update.expected_sum / COSINE_SCALE
        yield disagreement(
            kind=DISAGREES,
            measurement=agreement,
            limit=expected / AGREEMENT_DIVISOR,
            evidence=f"its cosine similarity with close peers adds up to {agreement:.2f} over the rounds, against a "
            f"typical {expected:.2f}",
            remedy=_data_remedy(update),
        )


def _outlying_statistics(finding: Callable[..., SiteFinding], update: ScreenedUpdate) -> SiteFinding:
    ratio, direction = 2 ** abs(update.variance_exponent), "larger" if update.variance_exponent > 0 else "smaller"
    return finding(
        kind=STATISTICS,
        summary="has outlying BatchNorm statistics",
        measurement=ratio,
        limit=2**OUTLYING_EXPONENT,
        evidence=f"it has BatchNorm variances at least {ratio:,} times {direction} than the other sites', so its "
        "inputs probably have another scale, such as 0 to 255 against 0 to 1",
        consequence="the task's model takes the median of these statistics, and will not suit such inputs",
        remedy=_data_remedy(update),
    )


def _data_remedy(update: ScreenedUpdate) -> str:
    if update.is_accepted:
        return DATA_REMEDY + "ignore this"
    setting = "off" if update.is_oversized or update.is_opposed else "on"
    return DATA_REMEDY + f'ask the requester for a task with screen = "{setting}"'
