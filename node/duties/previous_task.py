"""Finds the earlier task whose models are scored beside a task's own, on the site's present test rows."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice

from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import NO_BLOB, manifest_id
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.tree import StateReader
from bflnode.fl.data.class_rates import SITE
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.api.site_model_types import GLOBAL, LOCAL_ONLY, PERSONALISED, PREVIOUS
from bflnode.node.chain.task_result import description_files, has_stopped_training, was_cancelled
from bflnode.node.models.final_scores import SiteFiles, SiteTask, last_scores, site_files, site_task
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.used_data import UsedData
from bflnode.node.privacy.guarantee import is_of_table
from bflnode.node.task_profile import Personalisation, profile_of
from bflnode.node.workers.jobs import Candidate, Memory, SiteScoreJob
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.task_archives import MissingArchiveError

MAX_SEARCHED_TASKS = 100
"""Earlier training tasks that are looked at. After each import, the search is repeated for every task of the site."""


@dataclass(frozen=True, slots=True)
class PreviousTask:
    """The last comparable task, with the job that scores its global and its served model, or else the obstacle."""

    number: int
    job: SiteScoreJob | None = None
    obstacle: str = ""


def previous_task(
    state: StateReader,
    tasks: Iterable[Task],
    account: AccountId,
    files: SiteFiles,
    *,
    store: DatasetStore,
    blobs: BlobStore,
) -> PreviousTask | None:
    """The last task before that of `files` that has finished with this site, and predicts the same outcome.

    For tables that means the same target and classes, whatever the inputs and the model. For other data it means the
    same dataset and classes. Reads files.
    """
    task = files.part.task
    if (outcome := _outcome(blobs, task)) is None:
        return None
    earlier = (one for one in tasks if one.number < task.number and profile_of(one).has_model)
    for other in islice(sorted(earlier, key=lambda one: -one.number), MAX_SEARCHED_TASKS):
        if not has_stopped_training(other) or was_cancelled(other) or _outcome(blobs, other) != outcome:
            continue
        with suppress(MissingArchiveError):
            part = site_task(state, other, account)
            used = UsedData(store, other.id, part.commitment)
            has_same_data = is_of_table(task.terms) or used.dataset == files.dataset
            if part.is_client and part.round and part.result != NO_BLOB and has_same_data:
                return _prepared(part, files, used, store, blobs)
    return None


def _outcome(blobs: BlobStore, task: Task) -> tuple[object, ...] | None:
    """A value that is equal for tasks with the same outcome; None if it is unknown."""
    if task.terms is None:
        return None
    if not is_of_table(task.terms):
        return task.specification.classes, task.terms.class_names
    try:
        schema = Schema.from_bytes(blobs.path(task.terms.schema).read_bytes())
    except OSError, ValueError:  # `doctor` reports a damaged file
        return None
    return schema.target, schema.classes, schema.numeric_target and schema.numeric_target.unit


def _prepared(part: SiteTask, files: SiteFiles, used: UsedData, store: DatasetStore, blobs: BlobStore) -> PreviousTask:
    earlier, task, profile = part.task, files.part.task, profile_of(part.task)
    manifest, is_built_in = manifest_id(earlier.terms), profile.defines_inputs and profile_of(task).defines_inputs
    has_same_model = (earlier.specification.architecture, manifest) == (
        task.specification.architecture,
        manifest_id(task.terms),
    )
    if not (is_built_in or has_same_model):
        return PreviousTask(earlier.number, obstacle="the tasks differ in their recipe or its settings")
    if used.may_have_new_split(is_table=is_of_table(earlier.terms)):
        return PreviousTask(earlier.number, obstacle="it may have trained on today's test samples")
    if not all(map(blobs.has, {part.result, *description_files(earlier)})):
        return PreviousTask(earlier.number, obstacle="its model is no longer on this disk")
    try:
        if is_built_in and store.misfit(files.dataset, earlier.specification, earlier.terms, is_named=True):
            return PreviousTask(earlier.number, obstacle=f"dataset {files.dataset} does not have its inputs")
        data = store.for_task(files.dataset, earlier.specification, earlier.terms)
    except DatasetError:
        return PreviousTask(earlier.number, obstacle=f"dataset {files.dataset} does not have its inputs")
    rates = SITE if profile.has_classes and profile.omits_class_rates else None
    model = Candidate(
        PREVIOUS, part.round, str(blobs.path(part.result)), None, profile.personalisation, class_rates=rates
    )
    models = (model, *_served(part, store, blobs, is_built_in=is_built_in))
    content = b"" if manifest == NO_BLOB else blobs.path(manifest).read_bytes()
    job = SiteScoreJob(earlier.specification.architecture, str(data), models, PREVIOUS, manifest=content)
    return PreviousTask(earlier.number, job)


def _served(part: SiteTask, store: DatasetStore, blobs: BlobStore, *, is_built_in: bool) -> list[Candidate]:
    """The earlier task's model in service, unless that is the global one. An own loop's would need its local state."""
    profile, files = profile_of(part.task), site_files(store, part)
    best = stored.scores.best if (stored := last_scores(store.home, files)) else ""
    if best == LOCAL_ONLY and is_built_in and (local := files.local):
        is_trained, adapted = profile.trains_baseline and not is_of_table(part.task.terms), Personalisation.LABEL_PRIOR
        return [Candidate(LOCAL_ONLY, local.round, str(local.path), None, adapted, is_personalised=is_trained)]
    is_served = files.default == PERSONALISED and best != GLOBAL
    if not (is_served and (profile.defines_inputs or profile.trains_module) and blobs.has(part.received)):
        return []
    memory = None if files.personal is None else Memory(str(files.personal.path), share=1.0)
    model = Candidate(PREVIOUS, part.round, str(blobs.path(part.received)), memory, profile.personalisation)
    return [replace(model, is_personalised=profile.personalisation.uses_dataset, smooths_rates=profile.smooths_rates)]
