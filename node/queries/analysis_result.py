"""An analysis' result from its records and files. A node and the verifier of a proof share this code."""

from collections.abc import Sequence

from bflnode.consensus.chain.task import SettledRound, Task
from bflnode.consensus.chain.terms import NO_BLOB, sums_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.lightclient.proof_file import analysis_files
from bflnode.consensus.rounds.sums import state_after
from bflnode.fl.analyses.report import findings
from bflnode.fl.analyses.results import Findings, no_findings
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.workers.aggregation.sum_planning import sum_task


def analysis_json(task: Task, settled: SettledRound | None, files: Sequence[bytes] | None) -> AnalysisInfo:
    """The result after a round; `files` are the contents of `analysis_files`, or None if one is missing."""
    found, state = _findings(task, settled, files), state_after(settled)
    number = 0 if settled is None else settled.slot.number
    return {
        "task": task.id.hex(),
        "task_name": task.specification.name,
        "round": number,
        "state": "" if state == NO_BLOB else state.hex(),
        "model": task.specification.initial_model.hex() if found["analysis"] == "evaluate" else None,
        "cohort": [account_text(account) for account in task.cohort],
        **found,
    }


def _findings(task: Task, settled: SettledRound | None, files: Sequence[bytes] | None) -> Findings:
    terms, sums = task.terms, sums_of(task.terms)
    assert terms is not None and sums is not None, "the task is an analysis"  # noqa: PT018
    empty = no_findings(sums.method.name.lower(), site_effects=sums.has_site_effects, version=sums.version)
    if state_after(settled) == NO_BLOB:
        return empty
    if files is None:
        return {**empty, "status": "unavailable"}
    contents = dict(zip(analysis_files(task, settled), files, strict=True))
    try:
        return findings(sum_task(task.specification, terms, contents.__getitem__), contents[state_after(settled)])
    except ValueError as error:
        message = f"its result cannot be read ({error}): run `bflnode chain verify --reexecute`, or upgrade bflnode"
        return {**empty, "status": "failed", "failure": "unreadable", "message": message}
