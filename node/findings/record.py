"""The record of a finding about a site, its wording, and the file of private findings, which only the owner sees.

Commands, the dashboard, health, the log, reports and notifications render the record without knowing its kind. A new
kind is either a detector in `screening.DETECTORS`, which every member derives from the chain, or a call of
`record_finding` at the nodes that may know it.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import groupby
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from bflnode.consensus.codec.types import Hash
from bflnode.node.api import learning_types
from bflnode.node.config.home import KEY_MODE, Home
from bflnode.node.support.formatting import listed, short
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import write_durably
from bflnode.storage.errors import StorageError

_log = logging.getLogger(__name__)

MAX_STORED = 200
"""Findings per task in the owner's file; the oldest give way."""

TOTAL = "the total of the masked sums"
"""The usual subject of a finding that names no site."""

CONTRADICTS = "contradicts-analysis"


class Severity(StrEnum):
    """Where a finding is shown. Each level also has the places of the levels before it."""

    ROUTINE = "routine"
    """In the explanation of the site's pay."""
    REMARK = "remark"
    """With its round."""
    WARNING = "warning"
    """With its task, and in health, the log, a trial's report and notifications."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteFinding:
    """One finding about a site's update in one round.

    Attributes:
        kind: a stable word for programs.
        site: the account, as text; None if masks hide which site it is, or if the finding is about no site.
        topic: the subject of the sentence if `site` is None.
        summary: continues "the update of the site", and has no figure, so that a notification can carry it.
        evidence: the measurement and the limit in words, with their unit.
        consequence: a clause on the effect; empty if `summary` says it.
        remedy: what the site's operator should do; empty if nothing.
        is_left_out: whether the update entered no model.
        is_private: whether only the owner of the node that has recorded it may see it.
    """

    kind: str
    site: str | None
    topic: str = TOTAL
    round: int
    summary: str
    measurement: float | None = None
    limit: float | None = None
    evidence: str = ""
    consequence: str = ""
    remedy: str = ""
    severity: Severity = Severity.WARNING
    is_left_out: bool = False
    is_private: bool = False

    @property
    def key(self) -> tuple[int, str | None, str]:
        """Equal for a node's own finding and the chain's later verdict on the same fault."""
        return self.round, self.site, self.kind

    def concerns(self, account: str, *, is_site: bool, is_requester: bool) -> bool:
        """Whether a member is told this public finding.

        A site of the task is told of its own update and of a masked total, and the requester of all that was left out.
        """
        return (is_site and self.site in (account, None)) or (is_requester and self.is_left_out)

    def subject(self, name: Callable[[str], str] = short, own: str = "") -> str:
        """The beginning of a sentence on the finding, at the node with the account `own`."""
        if self.site is None:
            return self.topic
        return "this node's update" if self.site == own else f"the update of {name(self.site)}"

    def to_json(self) -> learning_types.SiteFinding:
        """The finding in an answer."""
        return {
            "kind": self.kind,
            "site": self.site,
            "round": self.round,
            "measurement": self.measurement,
            "limit": self.limit,
            "consequence": self.consequence,
            "remedy": self.remedy,
            "severity": self.severity.value,
            "is_left_out": self.is_left_out,
            "is_private": self.is_private,
            "text": f"In round {self.round}, {self.subject()} {predicate([self])}.",
        }


def contradiction_finding(site: str, number: int, analyses: Sequence[str]) -> SiteFinding:
    """The private finding that this site is among those that an analysis's note counts as contradicting the model.

    `number` is the round in which the site tested the pooled models of these analyses.
    """
    return SiteFinding(
        kind=CONTRADICTS,
        site=site,
        round=number,
        summary="contradicts the other sites",
        evidence=f"this site's outcome is reversed, or unrelated to the predictions of {listed(analyses)}",
        consequence="the result includes this site, and says how many sites contradict the model, but not which",
        remedy="check that the export's outcome has the agreed coding and belongs to its rows. If it is wrong, tell "
        "the requester, and import the corrected table with `bflnode data add NAME FILE --force`. If it is right, a "
        "larger site may be the wrong one",
        is_private=True,
    )


def predicate(findings: Iterable[SiteFinding]) -> str:
    """The end of a sentence about one update. A consequence that successive findings share is said once."""
    parts = []
    for consequence, group in groupby(findings, key=lambda one: one.consequence):
        found = ", and ".join(one.summary + f": {one.evidence}" * bool(one.evidence) for one in group)
        parts.append(found + f"; {consequence}" * bool(consequence))
    return ", and ".join(parts)


def by_site(findings: Iterable[SiteFinding]) -> list[list[SiteFinding]]:
    """The findings of each site, in the order given."""
    sites: dict[str | None, list[SiteFinding]] = {}
    for finding in findings:
        sites.setdefault(finding.site, []).append(finding)
    return list(sites.values())


def of_last_round(findings: Sequence[SiteFinding]) -> list[SiteFinding]:
    """The findings of the latest round that has any."""
    last = max((one.round for one in findings), default=0)
    return [one for one in findings if one.round == last]


def left_out_rounds(findings: Iterable[SiteFinding]) -> list[int]:
    """The numbers of the rounds in which an update was left out, ascending."""
    return sorted({one.round for one in findings if one.is_left_out})


def rounds_text(numbers: Sequence[int]) -> str:
    """Ascending numbers, as in "rounds 1 to 3, 5 and 6"."""
    parts: list[object] = []
    for _, group in groupby(enumerate(numbers), key=lambda pair: pair[1] - pair[0]):
        run = [number for _, number in group]
        parts += [f"{run[0]} to {run[-1]}"] if len(run) > 2 else run
    return f"round{'s' * (len(numbers) > 1)} {listed(parts)}"


def history_text(findings: Sequence[SiteFinding]) -> str:
    """One site's findings: the rounds that left it out, and the details of the latest."""
    latest, numbers = of_last_round(findings), left_out_rounds(findings)
    subject, number = latest[0].subject(short), latest[0].round
    if numbers in ([], [number]):
        return f"In round {number}, {subject} {predicate(latest)}."
    history = f"{subject[0].upper()}{subject[1:]} was left out in {rounds_text(numbers)}."
    return f"{history} In round {number}, it {predicate(latest)}."


_FILE = TypeAdapter(tuple[SiteFinding, ...])


def stored_findings(home: Home | None, task: Hash) -> tuple[SiteFinding, ...]:
    """The findings of `record_finding`, oldest first. A damaged file counts as none, and the next one replaces it."""
    try:
        stored = () if home is None else _FILE.validate_json(_path(home, task).read_bytes())
    except OSError, ValidationError:
        return ()
    return tuple(replace(one, is_private=True) for one in stored)


def recorded_ms(home: Home, task: Hash) -> int:
    """When the node last recorded a finding of a task, which may be long after its round; 0 if it has none."""
    try:
        return _path(home, task).stat().st_mtime_ns // 10**6
    except OSError:
        return 0


def record_finding(
    home: Home, task: Hash, task_name: str, finding: SiteFinding, own: str, *, replaces: str = ""
) -> None:
    """Log a finding at the node with the account `own`, and keep it for the owner. A full disk stops no duty.

    It takes the place of the stored findings with its key, or of the kind `replaces`.
    """
    text = f"in learning round {finding.round} of task {task_name!r}, {finding.subject(own=own)} {predicate([finding])}"
    level = logging.WARNING if finding.severity is Severity.WARNING else logging.INFO
    _log.log(level, "%s", text + f": {finding.remedy}" * bool(finding.remedy))
    kept = (*(one for one in stored_findings(home, task) if one.key != finding.key and one.kind != replaces), finding)
    try:
        make_private_folder(findings_folder(home))
        write_durably(_path(home, task), _FILE.dump_json(kept[-MAX_STORED:]), mode=KEY_MODE)
    except (OSError, StorageError) as error:
        _log.warning("that finding cannot be stored, so only this log has it: %s", error)


def findings_folder(home: Home) -> Path:
    """Apart from the models: a file among them would count as a model that was trained on the site's data."""
    return home.own_models.parent / "findings"


def _path(home: Home, task: Hash) -> Path:
    return findings_folder(home) / f"{task.hex()}.json"
