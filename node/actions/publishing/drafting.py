"""Drafts a task for the chain that a node follows. Nothing is stored or sent."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.splitting import held_out
from bflnode.fl.models.model_file import ModelDescription, ModelFileError, read_model
from bflnode.fl.support.progress import Progress, silent
from bflnode.fl.tensors.weights import MAX_FILE_SIZE
from bflnode.node.actions.datasets import preparation_of, require_code_access
from bflnode.node.actions.errors import ArgumentError, OperationError
from bflnode.node.actions.prediction.results import fetch_result
from bflnode.node.actions.schema_version import with_home_version
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.learning_types import ENDED, Model
from bflnode.node.api.task_names import namesakes_of, shared_name
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.recipes import shared_trials
from bflnode.node.models.model_files import complete_description, content_id, with_description
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.wait_notices import Notify, long_step
from bflnode.node.tasks.builder import with_network_defaults
from bflnode.node.tasks.default_model import LARGE_TABLE_ROWS, with_table_model
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.evaluation import input_settings
from bflnode.node.tasks.publish import Draft, build_draft
from bflnode.node.tasks.recipe_task import RecipeSite
from bflnode.node.tasks.roles import missing_indicator_warnings
from bflnode.node.tasks.solver_note import changed_solver_note
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import disk_errors

from .named_sites import with_site_accounts
from .propensity import with_propensity_models
from .publish import require_current_edition
from .recorded_draft import with_input_record
from .requester_data import fitting_data


def draft_task(
    home: Home,
    settings: TaskSettings,
    folder: Path,
    *,
    site: RecipeSite | None = None,
    may_repeat: bool = False,
    progress: Progress = silent,
    notify: Notify = ignore,
    dataset: str = "",
) -> Draft:
    """The task, with the defaults that depend on the chain's members. This runs the task's recipe.

    Args:
        home: the requester's. Its node may be stopped, and can start while the samples are read.
        settings: the task's.
        folder: the base of their relative paths.
        site: the interpreter, data and settings with which a recipe builds its model.
        may_repeat: draft even for an outdated chain, because the request may be answered by a task that exists.
            The review then names that obstacle, and publishing is refused.
        progress: of reading samples.
        notify: is told while the node fetches an earlier task's result, and while a slow recipe runs.
        dataset: the one whose input record a built-in model publishes, or whose size selects a table's model.

    Raises:
        TaskSettingsError: the settings conflict, or their files cannot be used.
        OperationError: the chain needs an upgrade, or lacks a task or a result that the settings name.
    """
    if site is not None and not settings.needs_code_approval:
        raise ArgumentError("--node-config, --python and --recipe-data are for a task file that names a recipe.")
    if site is not None and site.data is not None:
        require_code_access(home, site.data, is_published=True)
        site = replace(site, prepare=preparation_of(home, site.data))
    if settings.columns is not None:
        settings = settings.model_copy(update={"columns": with_home_version(home, settings.columns)})
    with open_reader(home) as reader:
        if not may_repeat:
            require_current_edition(reader)
        network = reader.publishing(architecture=settings.architecture)
        settings = with_site_accounts(reader, home, with_propensity_models(reader, settings, notify))
    settings = with_network_defaults(settings, network["counts"])
    if settings.evaluate and settings.initial != settings.evaluate:
        raise OperationError("evaluate and initial name different models: leave out initial")
    with TemporaryDirectory() as scratch, shared_trials():
        if settings.initial:
            model = _initial_file(home, settings, folder, Path(scratch), notify)
            settings = settings.model_copy(update={"initial": str(model)})
        site = replace(site or RecipeSite(), home=home)
        with long_step(notify if settings.needs_code_approval else ignore, "running the recipe to prepare the task"):
            build = partial(build_draft, folder=folder, progress=progress, site=site, validators=network["validators"])
            draft = _with_default_model(home, settings, build, dataset)
        draft = with_input_record(home, draft, dataset)
    notes = (*draft.warnings, *filter(None, [changed_solver_note(settings)]))
    return replace(draft, warnings=(*notes, *missing_indicator_warnings(draft.settings or settings)))


def _with_default_model(
    home: Home, settings: TaskSettings, build: Callable[[TaskSettings], Draft], dataset: str
) -> Draft:
    """The draft with the model for a table's size, assuming that all participants have as many rows as the requester.

    Only a draft shows which of the home's datasets fits.
    """
    if (large := with_table_model(settings, PUBLISHED)) is settings:
        return build(settings)
    draft = build(large)
    if (own := next(fitting_data(home, draft, dataset), None)) is None:
        return draft
    rows = settings.participants * (len(own.rows.train) + len(held_out(own.rows)))
    return draft if rows >= LARGE_TABLE_ROWS else build(settings)


def continued_settings(home: Home, reference: str) -> dict[str, Any]:
    """The model, inputs and training settings of a finished task with group models; empty for other tasks.

    Raises:
        OperationError: there is no such task, or it has no result yet.
    """
    with TemporaryDirectory() as scratch:
        inputs = input_settings(_export_result(home, reference, Path(scratch), "initial", ignore))
    with open_reader(home) as reader:
        task = reader.task(reference=reference)
    terms = task["terms"] or {}
    if not terms.get("has_group_models") or terms.get("epsilon_milli"):  # no task file gives both
        return {}
    return inputs | _training_settings(task["specification"], terms)


def _training_settings(specification: Mapping[str, Any], terms: Mapping[str, Any]) -> dict[str, Any]:
    """From the records in JSON, which omit fields that have their default."""
    training = {"epochs": specification["epochs"], "learning_rate": specification["learning_rate_micro"] / 1e6}
    settings: dict[str, Any] = {
        "rule": "prior-rows",
        "training": training | {"batch_size": specification["batch_size"]},
        "min_steps": terms.get("min_steps", 0),
        "server_step": specification.get("step_permille", PERMILLE) / PERMILLE,
        "momentum": specification.get("momentum_permille", 0) / PERMILLE,
        "weighting": specification["weighting"],
    }
    choices = ("local_training", "image_shifts", "screen")
    return settings | {key: terms[key] for key in choices if terms.get(key, "auto") != "auto"}


def _initial_file(home: Home, settings: TaskSettings, folder: Path, scratch: Path, notify: Notify) -> Path:
    """The model that `initial` names, as a file with all the metadata that this node has for it."""
    path = folder.absolute() / expanded(settings.initial)
    if not path.is_file():
        return _export_result(home, settings.initial, scratch, "evaluate" if settings.evaluate else "initial", notify)
    with suppress(OSError, ModelFileError), path.open("rb") as file:  # drafting reports these
        weights, description = read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))
        if description is None and (known := _known_description(home, content_id(weights))):
            (scratch / path.name).write_bytes(with_description(weights, known))
            return scratch / path.name
    return path


def _known_description(home: Home, identifier: str) -> ModelDescription | None:
    """The description of a model that a task of this chain has trained.

    A task that only started from the model says nothing about it: a stored task may have had other classes.
    """
    with open_reader(home) as reader:
        for task in reader.tasks():
            with suppress(InspectionError, RpcError):
                found: Model = reader.model(identifier=identifier, task=task["id"])
                if not found["is_initial"]:
                    return complete_description(found, ())
    return None


def _export_result(home: Home, reference: str, folder: Path, key: str, notify: Notify) -> Path:
    """Write a finished task's global model with its description, and return the file."""
    with open_reader(home) as reader:
        try:
            task = reader.task(reference=reference)
        except (InspectionError, RpcError) as error:
            raise OperationError(f"{key} names neither a model file nor a task: {error}") from error
        if shared := shared_name(reader, reference):
            notify(shared.note())
        advice = namesakes.advice(f'{key}="{{}}"') if (namesakes := namesakes_of(reader, task)) else ""
        if task["status"] not in (*ENDED, "valuing"):
            remedy = f"wait with `bflnode task result {task['number']} --wait`"
            raise OperationError(f"task {task['name']} has not finished: {remedy}{advice}")
        if not task["has_model"]:
            raise OperationError(f"task {task['name']} is an analysis, which has no model: name a training task")
        if task["terms"] is None:
            raise OperationError(
                f"task {task['name']} has only cluster models: write one with `bflnode model get --described --task "
                f"{task['number']} -o FILE`, and name that file in {key}"
            )
        try:
            found = fetch_result(reader, task["id"], notify=notify)
        except (InspectionError, RpcError) as error:
            raise OperationError(f"{error}{advice}") from error
    for caution in found.get("cautions", ()):
        notify(caution)
    path = folder / f"task {task['number']}"
    weights = BlobStore(home.blobs, is_shared=True).get(BlobId(bytes.fromhex(found["id"])))
    with disk_errors(path, "copying the model"):
        path.write_bytes(with_description(weights, complete_description(found, ())))
    return path
