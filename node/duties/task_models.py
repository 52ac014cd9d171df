"""Fetches a task's definition for duty handlers: its `TaskModel`, its method on sums, and its approved recipe."""

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import trio

from bflnode.consensus.chain.specification import Similarity, TaskSpecification
from bflnode.consensus.chain.task import MAX_ATTEMPTS
from bflnode.consensus.chain.terms import NO_BLOB, Terms, compresses, manifest_id, sums_of, update_bytes
from bflnode.consensus.codec.rejection import Rejection
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.consensus.rounds.duties import Aggregate, AttestTo, MaskUpdate, Train
from bflnode.fl import engines
from bflnode.fl.data.manifest import MAX_MANIFEST_BYTES
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.data.splitting import subkey
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, carries_counts, compressed_format, manifest_bytes, task_model
from bflnode.fl.recipes.installation import SECRET_SEEDS, Installation
from bflnode.fl.sums.task import SumTask
from bflnode.node.config.home import HomeError
from bflnode.node.ingest.datasets import recipe_input
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.keys.async_signing import asked
from bflnode.node.models.site_inputs import has_record
from bflnode.node.privacy.gate import ReleasePlan
from bflnode.node.task_model import model_of
from bflnode.node.task_profile import has_loop_module, recipe_training, task_profile
from bflnode.node.workers.aggregation.job_planning import choice_name, strategy_of
from bflnode.node.workers.aggregation.schemes import UpdateCheck, round_scheme
from bflnode.node.workers.aggregation.sum_planning import max_state_bytes, sum_files, sum_task
from bflnode.node.workers.jobs import RecipeRun, SumRound, TrainJob

from .context import DutyContext, read_local_data
from .errors import CannotFulfilError, DatasetUnusableError


async def fetch_task_model(tools: DutyContext, specification: TaskSpecification, terms: Terms | None) -> TaskModel:
    """The model of a task; waits as long as nobody serves its manifest.

    Raises:
        UnknownArchitecture: this version does not know the model, or the manifest is invalid.
    """
    blob = manifest_id(terms)
    if blob == NO_BLOB:
        return task_model(specification.architecture)
    await _fetch_bounded(tools, blob, "manifest", MAX_MANIFEST_BYTES)
    return await trio.to_thread.run_sync(model_of, specification, terms, tools.blobs.get)


def check_model(specification: TaskSpecification, terms: Terms | None, model: TaskModel) -> None:
    """Refuse a task whose settings its model cannot follow. Requesters need not use our own task builder.

    Raises:
        ValueError: names the first conflict.
    """
    has_counts = carries_counts(model, specification.model_bytes)
    if model.classes != specification.classes or not (has_counts or model.size_bytes == specification.model_bytes):
        raise ValueError(
            f"models of {model.id} have {model.size_bytes} bytes and {model.classes} classes, its specification says "
            f"{specification.model_bytes} and {specification.classes}"
        )
    if terms is None:
        return
    recipe = model.manifest.recipe
    if (terms.recipe_training, terms.has_loop_module) != (recipe_training(recipe), has_loop_module(recipe)):
        raise ValueError("its manifest and its terms differ on how the recipe is trained")
    class_names = (model.manifest.module or model.manifest).class_names
    if manifest_id(terms) != NO_BLOB and terms.class_names not in ((), class_names):
        raise ValueError("its manifest and its terms name different classes")
    size = compressed_format(model, has_counts=has_counts).size_bytes
    if compresses(terms) and terms.compressed_bytes != size:
        raise ValueError(f"its compressed updates have {size} bytes, but its terms say {terms.compressed_bytes}")
    has_head, has_own_loop = bool(model.roles.class_rows), model.manifest.module is None
    has_probe = specification.similarity is Similarity.PROTOTYPES or specification.probe_set != NO_BLOB
    unsupported = {
        "prototypes": has_probe and not has_head,
        choice_name(specification.rule.name): strategy_of(specification).needs_class_rows and has_own_loop,
        "epsilon": terms.epsilon_milli > 0,
        "a schema": terms.schema != NO_BLOB,
    }
    for feature, is_used in unsupported.items():
        if is_used and model.manifest.recipe is not None:
            raise ValueError(f"a recipe cannot be used with {feature}")


async def fetch_update_check(tools: DutyContext, specification: TaskSpecification, terms: Terms | None) -> UpdateCheck:
    """The check of a task's revealed files; waits as long as nobody serves its manifest.

    Raises:
        CannotFulfilError: this version does not know the task's model.
    """
    scheme = round_scheme(specification, terms, tools.blobs)
    try:
        for blob in scheme.format_files:
            await _fetch_bounded(tools, blob, "manifest", MAX_MANIFEST_BYTES)
        return await trio.to_thread.run_sync(scheme.update_check)
    except UnknownArchitecture as error:
        raise CannotFulfilError(f"cannot validate models of task {specification.name!r}: {error}") from error


async def _fetch_bounded(tools: DutyContext, blob: BlobId, name: str, max_bytes: int) -> None:
    too_large = UnknownArchitecture(f"its {name} has more than {max_bytes} bytes")
    try:
        await tools.exchange.fetch(blob, max_bytes=max_bytes)
    except Rejection as error:
        raise too_large from error
    if tools.blobs.size(blob) > max_bytes:  # a file that was here already
        raise too_large


async def fetch_sum_task(tools: DutyContext, specification: TaskSpecification, terms: Terms) -> SumTask:
    """The method of a task on sums; waits as long as nobody serves its schema or manifest.

    Raises:
        CannotFulfilError: the method cannot run with them, or its vectors have another size than the terms say.
    """

    def resolve() -> SumTask:
        task = sum_task(specification, terms, tools.blobs.get)
        if (size := engines.update_bytes(task)) != (stated := update_bytes(specification, terms)):
            raise ValueError(f"its vectors have {size} bytes, but its terms say {stated}")
        return task

    try:
        for blob in sum_files(specification, terms):
            await _fetch_bounded(tools, blob, "schema, plan or manifest", MAX_MANIFEST_BYTES)
        return await trio.to_thread.run_sync(resolve)
    except ValueError as error:
        raise CannotFulfilError(f"cannot run task {specification.name!r}: {error}") from error


async def fetch_method(tools: DutyContext, specification: TaskSpecification, terms: Terms | None) -> SumTask | None:
    """Like `fetch_sum_task`, for any task: None if its clients send models."""
    return None if terms is None or terms.sums is None else await fetch_sum_task(tools, specification, terms)


async def fetch_sum_round(
    tools: DutyContext, duty: Train | MaskUpdate | Aggregate | AttestTo, base: BlobId
) -> SumRound:
    """The round of a duty in a task on sums, with its files in the blob store. Raises as `fetch_sum_task`."""
    terms, sums = duty.terms, sums_of(duty.terms)
    assert terms is not None and sums is not None, "the task sums vectors"  # noqa: PT018
    task, paths = await fetch_sum_task(tools, duty.specification, terms), []
    state = duty.state if terms.optimiser is None else NO_BLOB  # clients do not need a server optimiser's moments
    for blob, max_bytes in ((base, duty.specification.model_bytes), (state, max_state_bytes(sums))):
        if blob != NO_BLOB:
            await tools.exchange.fetch(blob, max_bytes=max_bytes)
        paths.append("" if blob == NO_BLOB else str(await trio.to_thread.run_sync(tools.blobs.path, blob)))
    return SumRound(task, duty.slot.number, *paths)


async def approved_recipe(
    tools: DutyContext, task: Hash, model: TaskModel, dataset: str | None = None
) -> RecipeRun | None:
    """The recipe for training on a dataset, or without one for contribution evaluation; None if the model has none.

    Raises:
        DatasetUnusableError: the owner has not approved it for this use, which may still happen.
    """
    if model.manifest.recipe is None:
        return None
    view = tools.context().task(task.hex())
    assert view is not None, "a duty's task is on the chain"
    store, requester = tools.gate.store, None if view.is_founding else view.requester
    settings, module = model.manifest.recipe.settings, model.manifest.module

    def find() -> Installation:
        found = RecipeStore(store.home).installation(model.id, task, requester, dataset, settings)
        found = replace(found, frozen=None if module is None else module.frozen)
        return found if dataset is None else replace(found, data_version=store.recipe_version(dataset))

    try:
        installation = await trio.to_thread.run_sync(find)
    except (DatasetError, HomeError) as error:
        raise DatasetUnusableError(f"task {view.specification.name!r} needs {model.label}: {error}") from error
    batch_size = view.specification.batch_size
    return RecipeRun(installation, task=task, batch_size=batch_size, loader_workers=tools.loader_workers)


@dataclass(frozen=True, slots=True)
class Training:
    """A complete training job.

    Attributes:
        plan: the gate's plan for its result.
        reports_metrics: whether the result has named metrics, as a recipe's does.
    """

    job: TrainJob
    plan: ReleasePlan
    reports_metrics: bool = False


async def _counts_secret(tools: DutyContext, duty: Train) -> bytes:
    """The seed of the class counts' noise; empty if the site sends zeros, as it does in every private task.

    It is the same for all tasks, so that repeating a task does not average the noise out.
    """
    if not task_profile(duty.specification, duty.terms).trains_with_prior:
        return b""
    if tools.testnet_seed:
        return subkey(tools.testnet_seed, "class counts")
    return await asked(lambda: tools.key.derive_salt("noise", tools.chain_id, b"class counts"))


async def complete_training(tools: DutyContext, duty: Train, job: TrainJob, plan: ReleasePlan) -> Training:
    """Give a job the task's manifest, and its recipe if it has one.

    Raises:
        CannotFulfilError: this version does not know the model, or the recipe is not approved.
    """
    try:
        model = await fetch_task_model(tools, duty.specification, duty.terms)
    except UnknownArchitecture as error:
        raise CannotFulfilError(f"cannot train the model of task {duty.specification.name!r}: {error}") from error
    job = replace(job, manifest=manifest_bytes(model))
    if carries_counts(model, duty.specification.model_bytes):
        job = replace(job, class_counts=(0,) * model.classes, counts_secret=await _counts_secret(tools, duty))
    recipe = await approved_recipe(tools, duty.slot.task, model, plan.entry.dataset)
    if recipe is None:
        return Training(job, plan)
    data = await read_local_data(duty.specification, partial(recipe_input, Path(job.shard_path)))
    # Training may span all attempts at a round, each extended once; it is cancelled when the round ends.
    timeout_s = 2 * MAX_ATTEMPTS * duty.specification.deadlines.commit_ms / 1000
    profile, home = task_profile(duty.specification, duty.terms), tools.gate.store.home
    recipe = replace(
        recipe,
        round=duty.slot.number,
        timeout_s=timeout_s,
        rounds=duty.specification.rounds,
        is_published=profile.colluders is None,
        needs_loss=profile.valuation_needs_approval,
        records_inputs=not await trio.to_thread.run_sync(has_record, home, duty.slot.task.hex(), plan.entry.version),
    )
    job = replace(job, shard_path=str(data), recipe=recipe)
    return Training(job, replace(plan, entry=replace(plan.entry, note=SECRET_SEEDS)), reports_metrics=True)
