"""The method `analysis`: finds an analysis' last successful round, and its files on this node."""

from bflnode.consensus.chain.task import SettledRound, Task, TaskStatus
from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.consensus.codec.types import BlobId
from bflnode.consensus.lightclient.proof_file import analysis_files
from bflnode.consensus.state.membership import current_key
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.fl.analyses.notes import note
from bflnode.node.api.analysis_types import AnalysisInfo
from bflnode.node.api.errors import InspectionError
from bflnode.node.chain.file_access import withholding_reason
from bflnode.node.chain.task_result import has_stopped_training, last_successful_round
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

from .chain_queries import ChainQueries
from .task_remarks import split_cautions


def analysis(queries: ChainQueries, task: str = "") -> AnalysisInfo:
    """The result of an analysis, or how far it is. Raises as `locate_analysis`."""
    owner, settled = locate_analysis(queries, task)
    return with_membership(queries, owner, stored_analysis(queries.sources.blobs, owner, settled))


def with_membership(queries: ChainQueries, task: Task, found: AnalysisInfo) -> AnalysisInfo:
    """Add what the members' decisions show and a proof does not: names, and a caution about new train/test splits.

    Raises:
        InspectionError: the result is not here, and peers do not send it to this node.
    """
    sources = queries.sources
    if found["status"] == "unavailable":
        state = BlobId(bytes.fromhex(found["state"]))
        if reason := withholding_reason(sources.history, task, queries.account_id, state):
            raise InspectionError(f"this node does not get the result of task {task.number}: {reason}")
    if found["status"] == "finished" and (cautions := split_cautions(sources.history, task, sources.home)):
        notes = [*(note("new-split", text) for text in cautions), *found["typed_notes"]]
        found = {**found, "notes": [*cautions, *found["notes"]], "typed_notes": notes}
    return with_site_names(queries, found)


def with_site_names(queries: ChainQueries, found: AnalysisInfo) -> AnalysisInfo:
    """Add each named member's name to its own estimates, in place. Their labels stay those that a proof gives."""
    compared = [each for one in (found, *found.get("analyses", ())) for each in one.get("per_site", ())]
    names = {account: name for name, account in queries.names().items()} if compared else {}
    heirs = (current_key(queries.sources.state, parse_account(account)) for account in found["cohort"])
    by_label = {f"site {number}": names.get(account_text(heir)) for number, heir in enumerate(heirs, 1)}
    for estimate in (own for one in compared for own in one["estimates"]):
        if name := by_label.get(estimate["label"]):
            estimate["name"] = name
    return found


def locate_analysis(queries: ChainQueries, task: str) -> tuple[Task, SettledRound | None]:
    """A task and its last successful round.

    Raises:
        InspectionError: there is no such task, or it is not an analysis.
    """
    owner, state = queries.resolve_task(task), queries.sources.history
    if profile_of(owner).has_model:
        raise InspectionError(f"task {owner.specification.name} trains a model: ask for its `result` instead")
    return owner, SETTLED.get(state, settled_key(owner.id, last_successful_round(state, owner)))


def stored_analysis(blobs: BlobStore, task: Task, settled: SettledRound | None) -> AnalysisInfo:
    """The result from this node's files. It reads no chain state, so any thread may call it."""
    from .analysis_result import analysis_json

    found = analysis_json(task, settled, None if settled is None else stored_files(blobs, task, settled))
    if found["status"] == "unavailable" and not has_stopped_training(task):  # only its parties get earlier rounds
        return {**found, "status": "running"}
    if found["status"] == "running" and task.status in (TaskStatus.DONE, TaskStatus.CANCELLED):
        ended = "was cancelled, and ended" if task.status is TaskStatus.CANCELLED else "ended"
        message = (
            f"the task {ended} without a result: see `bflnode task show {task.number}`, and publish it again under "
            "another name"
        )
        return {**found, "status": "failed", "failure": "ended_early", "message": message}
    return found


def stored_files(blobs: BlobStore, task: Task, settled: SettledRound) -> tuple[bytes, ...] | None:
    """The contents of `analysis_files`; None if this node lacks one."""
    try:
        return tuple(blobs.get(blob) for blob in analysis_files(task, settled))
    except MissingError:
        return None
