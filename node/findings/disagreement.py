"""The comparison of the sites' noisy sums: which rounds it reads, which site it names, and its findings.

The measure is `fl.sums.disagreement`. `duties.comparison` runs it, and `duties.auto_cancel` may cancel the task.
"""

import json
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.rounds.duties import last_settled
from bflnode.consensus.rounds.sums import has_failed
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.consensus.state.tree import StateReader
from bflnode.node.task_profile import task_profile

from .record import Severity, SiteFinding

NAMED, COMPARISON = "sums-disagree", "comparison"
"""The kinds of finding: a named site, and a comparison that names no site to this node or did not run."""

LIMIT = -3.0
"""The agreement below which the lowest site is named. Noise alone takes a site below it in 0.1 % of the tasks."""

MAX_NOISE_MULTIPLE = 2.0
"""The noise variance that a site may report, as a multiple of the usual one for its count, if another site is to be
named. An honest site reports 1, and about an eighth more for each model that a crash has lost."""

MIN_SITES = 3
"""The minimum for a comparison: if only two sites disagree, either may be wrong."""

BLIND_SPOTS = "it misses small sites, weak predictors, and mistakes other than a reversed outcome"

_SUBJECT = "the comparison of the sites"


def comparison_obstacle(specification: TaskSpecification, terms: Terms | None) -> str:
    """Why the sites of a task are never compared; empty if they may be."""
    profile = task_profile(specification, terms)
    if terms is None or not profile.compared_round:
        return "only the sites of gam and the private linear model are compared"
    if profile.hides_updates:
        return "secure aggregation hides each site's sums"
    if not terms.epsilon_milli:
        return "it needs a task with an epsilon"
    if specification.classes == 1:
        return "it needs an outcome with two classes, not a number"
    return f"it needs an outcome with two classes, not {specification.classes}" * (specification.classes > 2)


@dataclass(frozen=True, slots=True)
class ComparedRound:
    """A settled round with gradients, in which some sites have not been compared yet.

    Attributes:
        settled: the round.
        sites: the current keys of its included sites.
        new: the indices in `sites` of those that no earlier round has compared. Only they can be named.
        earlier: the number of sites that earlier rounds have compared.
    """

    settled: SettledRound
    sites: tuple[AccountId, ...]
    new: tuple[int, ...]
    earlier: int


def compared_rounds(state: StateReader, task: Task) -> Iterator[ComparedRound]:
    """Each site's first round with accepted gradients, and if that had too few sites, also its first with enough."""
    skipped = task_profile(task.specification, task.terms).compared_round - 1
    # `gam` begins with a round of counts, which is repeated if it fails, and ends with one that only calibrates.
    numbers = range(1, min(last_settled(state, task), task.specification.rounds - skipped) + 1)
    rounds = (SETTLED.get(state, settled_key(task.id, number)) for number in numbers)
    seen: set[AccountId] = set()
    compared: set[AccountId] = set()
    for settled in islice((one for one in rounds if one is not None and not has_failed(one)), skipped, None):
        sites = tuple(current_key(state, settled.clients[position].account) for position in settled.included)
        has_enough = len(sites) >= MIN_SITES
        known = compared if has_enough else seen
        if new := tuple(index for index, site in enumerate(sites) if site not in known):
            yield ComparedRound(settled, sites, new, len(compared))
        seen.update(sites)
        if has_enough:
            compared.update(sites)


def registered_counts(settled: SettledRound) -> tuple[int, ...]:
    """Those of the included sites. A round without screening has only the capped counts."""
    uncapped = {} if settled.screen is None else {site.position: site.samples for site in settled.screen.sites}
    return tuple(uncapped.get(position, settled.clients[position].samples) for position in settled.included)


def named_index(agreements: Sequence[float], among: Sequence[int] = ()) -> int | None:
    """The index of the site that disagrees with the others, if one does. `among` limits it to these indices."""
    lowest = min(among or range(len(agreements)), key=agreements.__getitem__)
    return lowest if agreements[lowest] < LIMIT else None


def framing_index(named: int, noise_multiples: Sequence[float]) -> int | None:
    """The index of another site that may have caused the named site's disagreement, if there is one.

    An agreement is divided by the noise that the site itself reports. By overstating it, a site can send a long
    reversed gradient, which turns the other sites' mean round, and still not be the lowest.
    """
    others = (index for index in range(len(noise_multiples)) if index != named)
    noisiest = max(others, key=noise_multiples.__getitem__)
    return noisiest if noise_multiples[noisiest] > MAX_NOISE_MULTIPLE else None


def named_finding(site: str, number: int, agreement: float, consequence: str, remedy: str) -> SiteFinding:
    """The warning about a site."""
    return SiteFinding(
        kind=NAMED,
        site=site,
        round=number,
        summary="disagrees with the other sites",
        measurement=agreement,
        limit=LIMIT,
        evidence=f"its gradient points against theirs by {-agreement:.1f} standard deviations of the privacy noise "
        f"(limit {-LIMIT:g}), as when a site's outcome is reversed",
        consequence=consequence,
        remedy=remedy,
    )


def retraining_command(task: Task, sites: Sequence[str]) -> str:
    """The command that trains a task again with these members, by name or account."""
    setting = "sites=" + json.dumps(list(sites), ensure_ascii=False, separators=(",", ":"))
    return f"bflnode task publish {task.number} --set {shlex.quote(setting)}"


def unnamed_remark(number: int, sites: int, *, is_requester: bool, has_named: bool) -> SiteFinding:
    """The remark after so many sites were compared. Other sites get the same whether or not a third site was named."""
    summary = f"named none of the {sites} sites" if is_requester else "did not name this site"
    if is_requester and has_named:
        summary = f"named no further one of the {sites} sites"
    return _remark(number, summary, f"that does not show that the data is right, since {BLIND_SPOTS}")


def noisy_site_remark(number: int, site: str, multiple: float) -> SiteFinding:
    """The requester's remark if `framing_index` has found a site, given its name."""
    summary = (
        f"found a disagreement but named no site, because {site} reported {multiple:.3g} times the usual noise "
        "variance, which can shift the blame to an honest site"
    )
    return _remark(number, summary, "the task's models may be wrong, so ask that site's operator about its node")


def skipped_remark(number: int, reason: str) -> SiteFinding:
    """The remark on a comparison that cannot run."""
    return _remark(number, f"did not run, because {reason}", "a site with a reversed outcome would not be named")


def failed_remark(number: int, reason: str) -> SiteFinding:
    """The remark on a comparison that the node tries again. Only this one has a remedy."""
    remedy = "keep the node running and connected, so that it can try again"
    return _remark(number, f"could not run yet, because {reason}", "", remedy)


def concluded_round(findings: Iterable[SiteFinding]) -> int:
    """The round up to which the stored findings show that the node has compared a task's sites; 0 for none."""
    numbers = [0]
    for finding in findings:
        if finding.kind in (NAMED, COMPARISON):
            has_failed_there = finding.kind == COMPARISON and finding.remedy
            numbers.append(finding.round - 1 if has_failed_there else finding.round)
    return max(numbers)


def _remark(number: int, summary: str, consequence: str, remedy: str = "") -> SiteFinding:
    return SiteFinding(
        kind=COMPARISON,
        site=None,
        topic=_SUBJECT,
        round=number,
        summary=summary,
        consequence=consequence,
        remedy=remedy,
        severity=Severity.REMARK,
    )
