"""Derives the reported result of private analyses from their noisy sums. Not part of consensus."""

from bflnode.fl.analyses.cautions import suspected_code_notes
from bflnode.fl.analyses.results import Findings, add_note, add_notes, no_findings
from bflnode.fl.formulas.text import analysis_text, subset_text
from bflnode.fl.sums.task import SumTask

from .engine import PrivateEngine, State

NOISE_NOTE = (
    "Differentially private: all figures have noise. A 95 % noise interval covers the figure that these rows would "
    "give without noise; it does not include sampling error. Each person counts once, however many rows they have."
)

COHORT_CHANGED = (
    "a site joined or left between the rounds, so their sums do not fit together: publish the task again, with "
    "min_participants and max_participants equal to participants"
)


def private_findings(task: SumTask, state_bytes: bytes) -> list[Findings]:
    """The result of each analysis of a task; raises `ValueError` if the state does not belong to the task."""
    engine = PrivateEngine(task)
    state, results = State.from_bytes(state_bytes, engine.length), []
    for member, analysis, known in zip(engine.members, engine.analyses, engine.measurements(state), strict=True):
        found = no_findings(member.task.method, site_effects=task.has_site_effects, version=task.version)
        found["name"], found["by"], found["level"] = member.name, member.by, member.level
        found["sites"], found["rounds"], found["intervals"] = max(state.sites, default=0), len(state.sums), {}
        if (schema := analysis.schema) is not None:
            found["target"], found["time"] = schema.target or None, schema.time.name if schema.time else None
            found["event"] = schema.class_names[1] if len(schema.classes) == 2 else None
        if len(set(state.sites)) > 1:
            found["status"], found["failure"], found["message"] = "failed", "cohort_changed", COHORT_CHANGED
        elif len(state.sums) == task.rounds:
            found["status"] = "finished"
            add_note(found, "noise", NOISE_NOTE)
            add_notes(found, suspected_code_notes(member.task))
            analysis.report(found, known)
        if member.task.planned is not None:
            found["subset"] = subset_text(member.task.planned) or None
            add_note(found, "specification", f"Analysed as: {analysis_text(member.task.planned)}.")
        results.append(found)
    return results
