"""The reported result of a task with staged analyses. Not part of consensus."""

from dataclasses import replace

from bflnode.fl.analyses.cells import SUPPRESSED
from bflnode.fl.analyses.comparisons.heterogeneity import add_sites, subgroup_notes, subgroups
from bflnode.fl.analyses.comparisons.site_estimates import ROWS
from bflnode.fl.analyses.regression import Regression
from bflnode.fl.analyses.report import analysis_findings
from bflnode.fl.analyses.results import Findings, add_note, combined
from bflnode.fl.analyses.state import State, Status
from bflnode.fl.formulas.text import analysis_text, subset_text
from bflnode.fl.sums.task import SumTask

from .engine import StagedEngine
from .members import Member, Stage
from .state import TaskState

_WITHHELD = {
    Stage.ROWS: "its rows were counted",
    Stage.COUNTS: "its one-way counts were summed",
    Stage.TASK_CHECK: "any of its values were summed",
    Stage.CATEGORICAL: "the cross-products of its categorical terms were summed",
    Stage.NUMERIC: "the cross-products of its numeric terms were summed",
    Stage.OUTCOME: "further sums were released",
}
"""Completes "a site objected before ..."."""


def task_findings(task: SumTask, state_bytes: bytes) -> Findings:
    """The findings of a task's only analysis, or those of its plan. Raises as `report.findings`."""
    engine = StagedEngine(task)
    state = engine.read_state(state_bytes)
    each = [_member_findings(member, own, state) for member, own in zip(engine.members, state.analyses, strict=True)]
    found = combined(each, successful_rounds=state.shared.rounds)
    if compared := list(subgroups(each)):
        found["subgroups"] = compared
        for name in dict.fromkeys(one["name"] for one in each):
            for text in subgroup_notes([one for one in each if one["name"] == name]):
                add_note(found, "omitted-subgroup", text, [name])
    return found


def _member_findings(member: Member, own: State, state: TaskState) -> Findings:
    has_failed = own.status not in (Status.RUNNING, Status.FINISHED)
    stage = Stage(int(own.number("stage"))) if has_failed else member.stage(max(0, state.shared.rounds - 1))
    found = analysis_findings(member.single, own, withheld=_WITHHELD[stage], is_uncounted=stage is Stage.ROWS)
    found["name"], found["by"], found["level"] = member.source.name, member.source.by, member.source.level
    if own.status is Status.FINISHED and ROWS in own.arrays and isinstance(member.steps, Regression):
        add_sites(found, member.steps, own)
    if (planned := member.task.planned) is not None:
        planned = replace(planned, terms=planned.terms[1:]) if planned.by else planned
        if any(one["code"] in ("not-clustered", "partly-clustered") for one in found["typed_notes"]):
            planned = replace(planned, errors="robust")
        found["subset"] = subset_text(planned) or None
        add_note(found, "specification", f"Analysed as: {analysis_text(planned)}.")
        if planned.complete_rows:
            columns = ", ".join(planned.complete_rows)
            add_note(
                found, "dropped-rows", f"Rows that lack any of these values are left out (complete_rows): {columns}."
            )
    if "excluded" in own.arrays:
        excluded = int(own.number("excluded"))
        found["rows_excluded"] = None if excluded == SUPPRESSED else excluded
        found["rows_dropped"] -= excluded if own.status is Status.RUNNING else 0
    found["stages"] = member.extra_stages(stage) if state.shared.rounds else 0
    return found
