"""Finds a task's model at this site, and the local dataset that belongs to it."""

import json
import time
from functools import partial
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.record_json import parse_record
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.errors import NOT_FOUND, InspectionError, RpcError, UnreachableError
from bflnode.node.api.learning_types import Model, Task
from bflnode.node.api.pending.wait import unfinished_text, wait_for_work
from bflnode.node.api.pending.work import BASELINE, FINAL_SCORES, PERSONALISATION, ROUNDS, work_item
from bflnode.node.api.site_model_types import BEST_MODEL, CHOICES, GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.api.wait_types import Kind, PendingWork, download_text
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.models.served_task import read_choice
from bflnode.node.models.site_inputs import site_warning
from bflnode.node.models.stored_models import StoredModel
from bflnode.node.privacy.dataset_choices import advance_choice
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.ledger import bound_dataset
from bflnode.node.queries.inferred_work import inferred_items, query_work
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.reports.site_model_text import (
    NEW_SPLIT_WARNING,
    UNSCORED_WARNING,
    baseline_text,
    choice_text,
    previous_warning,
    status_text,
)
from bflnode.node.reports.site_scores import awaits_baseline
from bflnode.node.runtime.health.findings import Cause
from bflnode.node.support.wait_notices import Notify
from bflnode.node.workers.jobs import Memory
from bflnode.storage.home_lock import running_pid

from .results import announce_group, ask_peers, checked_answer, fetch_site_result, require_obtainable, site_weights

FETCH_WAIT_S = 10.0
"""How long a running node is given to fetch the model that it trains from next: a learning round has just ended."""

POLL_S = 0.2

THIS_NODE = "this node"


def current_model(reader: Reader, notify: Notify = ignore, *, which: str | None = None, **choice: Any) -> Model:
    """A task's model at this site, with checked files. Every command and Python call gets its model here.

    A running node gets some time to fetch and to personalise it. `stored_path` then refuses a model that is missing,
    or that the node has found to be another group's.

    Args:
        reader: of the site's node.
        notify: receives the progress of a wait.
        which: the kind of model that the caller will apply, as for `chosen_kind`; None for the weights as they are.
            If the final scores choose that kind, this waits for them, so that successive calls use one model.
            The global model depends on no work of the site.
        choice: parameters of the method `model`; by default the model that the node trains from next.
    """
    query = partial(checked_answer, reader, partial(reader.model, **choice), notify)
    deadline = time.monotonic() + FETCH_WAIT_S
    while (found := query())["path"] is None and reader.is_running and time.monotonic() < deadline:
        require_obtainable(found)
        ask_peers(reader, found)
        time.sleep(POLL_S)
    site = found.get("site")
    if site is not None and reader.is_running and which != GLOBAL:
        kinds: list[Kind] = [PERSONALISATION] if "is_personalising" in site else []
        if which in ("", BEST_MODEL) and found["is_finished"] and site["status"] == "pending":
            kinds = [PERSONALISATION, FINAL_SCORES]
        if kinds:  # the model's cautions report a failure
            wait_for_work({THIS_NODE: partial(query_work, reader)}, found["task"], kinds, notify)
            found = query()
    if found["path"] is None and reader.is_running:
        for download in reader.status().get("downloads", ()):
            if download["id"] == found["id"]:
                found["download"] = download
    return found


def refuse_foreign_default(home: Home, found: Model) -> None:
    """Refuse the default task's model if nothing shows that it suits this site, and the owner has not chosen it."""
    if "is_foreign" in found.get("site", ()) and not read_choice(home):
        number = found["task_number"]
        raise OperationError(
            f"this site has not trained in task {number}, so its model may not suit this site: wait until the site has "
            f"trained in a task, or score the model on your data with `bflnode model eval --task {number}`. To use it, "
            f"name that task, as in `bflnode model export --task {number}`"
        )


def recipe_cautions(home: Home, found: Model | Task, task: str) -> list[str]:
    """This site's warnings about a recipe's result, such as trained tensors that the model file lacks.

    For any model, they include an input record that differs from the task's.
    """
    differences = list(filter(None, [site_warning(home, task)]))
    if not found["needs_code_approval"]:
        return differences
    warnings = RecipeStore(home).training_warnings(found["architecture"], bytes.fromhex(task))
    return [*(f"At this site, {text}." for text in warnings), *differences]


def stored_path(found: Model) -> str:
    """The file of a model; it must be on this disk."""
    require_obtainable(found)
    if found["path"] is None and "download" in found:
        raise OperationError(
            f"the {found['origin']} is still being downloaded ({download_text(found['download'])}): "
            "try again when `bflnode status` no longer lists it"
        )
    if found["path"] is None:
        raise OperationError(
            f"the {found['origin']} ({found['id']}) is not on this disk: it was never fetched, was damaged or has been "
            "pruned; `bflnode model list --full` shows the stored models; a running node fetches it if a peer still "
            f"has it, and `bflnode task result {found['task'][:12]}` fetches the task's result"
        )
    return found["path"]


def stored_memory(found: Model, *, is_wanted: bool | None) -> Memory | None:
    """The local model that personalises the chosen one. With `is_wanted` None, only if the task uses a prior."""
    if is_wanted and found["memory"] is None:
        raise OperationError(
            f"--memory does not apply to the {found['origin']}: it needs the model that this node trains from next, "
            "with the node's personalised or last revealed model on this disk; leave out --memory"
        )
    is_used = found["has_prior"] if is_wanted is None else is_wanted
    return Memory(**found["memory"]) if found["memory"] and is_used else None


def chosen_kind(found: Model, which: str, notify: Notify) -> str:
    """The kind of model for a value of `--which`, by default the one in service, with the warnings that concern it.

    Returns:
        Empty for the site's default model, unless that was asked for by name.
    """
    if which and which not in CHOICES:
        raise OperationError(f"there is no model {which!r}: choose from {', '.join(CHOICES)}")
    if which == PERSONALISED and not found["has_prior"]:
        raise OperationError(f"the sites of this task have no personalised model: choose {GLOBAL} or {BEST_MODEL}")
    if (site := found.get("site")) is None:
        if which in (BEST_MODEL, LOCAL_ONLY):
            raise OperationError(f"the node does not report its {which} model: restart it with this version")
        return which
    is_global = (site["best"] if which == BEST_MODEL else which) == GLOBAL
    previous = previous_warning(site, is_global=is_global)
    findings = previous, site.get("mean_warning") if is_global else "", site.get("label_warning")
    of_all_models = [*site["warnings"][: site["is_uninformative"]], *filter(None, findings)]
    for warning in of_all_models if which else site["warnings"]:
        if warning != NEW_SPLIT_WARNING:  # it belongs beside a score
            notify(warning)
    if which == LOCAL_ONLY and (unfinished := baseline_text(site)):
        is_awaited = site["status"] != "training"
        notify(unfinished + " This call waits for it, unless the node is stopped." * is_awaited)
    if which not in ("", BEST_MODEL):
        return which
    kind = site["best"] if which else site["served"]
    if kind != site["default"]:
        notify(choice_text(site))
    elif site["status"] == "failed" or (site["status"] != "scored" and (which or awaits_baseline(site))):
        notify(status_text(site))
    elif site["status"] == "pending":
        notify(UNSCORED_WARNING)
    return "" if kind == site["default"] else kind


def global_model(home: Home, found: Model, notify: Notify) -> Model:
    """The global model of a model's task, on this disk. At a site in a group, it is that group's model."""
    site = found.get("site")
    if site is not None and site.get("cluster") is not None and "group" in found:
        announce_group(found, notify)
        return found
    if site is not None and site["result"] == found["id"] and "cluster" not in site:
        return {**found, "origin": f"global model of round {found['round']}"}
    with open_reader(home) as reader:
        result = fetch_site_result(reader, found["task"], "", notify)
    for note in result["notes"] if result["groups"] else ():
        notify(note)
    return result


class HomeWork:
    """A home as a source of `wait_for_work`. A stopped node is awaited only if it `was_running`."""

    def __init__(self, home: Home, *, was_running: bool = False) -> None:
        self._home, self._was_running = home, was_running

    def __call__(self, task: str, start_baseline: bool) -> PendingWork:
        """Connects anew, because a restart may change the node's port."""
        stopped = f"its node is stopped: {self._home.how_to_start}"
        if self._was_running and running_pid(self._home.root) is None:  # a reader would lock the home
            raise UnreachableError(stopped)
        with open_reader(self._home) as reader:
            self._was_running |= reader.is_running
            try:
                if reader.is_running:
                    return query_work(reader, task, start_baseline)
                items = inferred_items(reader, reader.task(task))
            except (InspectionError, RpcError) as error:
                if isinstance(error, RpcError) and error.code != NOT_FOUND:
                    raise
                items = [work_item(ROUNDS)]  # the site's chain does not have the task yet
        items = items if self._was_running else [{**one, "problem": stopped} for one in items]
        return {"items": items, "is_working": False, "progress": None}


def wait_at_home(home: Home, task: str, kind: Kind, notify: Notify, quiet_s: float = 0.0) -> None:
    """`wait_for_work` for a command. `notify` also learns why the work stays unfinished."""
    for name, item in wait_for_work({THIS_NODE: HomeWork(home)}, task, [kind], notify, quiet_s=quiet_s).items():
        notify(unfinished_text(name, item))


def evaluation_failure(reader: Reader) -> str:
    """The node's warning that local metrics are missing; otherwise empty."""
    warnings = reader.health().get("warnings", ())
    return next((one["text"] for one in warnings if one["cause"] == Cause.EVALUATION.value), "")


def local_model(home: Home, found: Model, notify: Notify = ignore) -> tuple[StoredModel, bytes]:
    """`site_weights` of the local-only model, which must exist. After the task, this waits for its last round."""
    has_ended = "site" in found and found["site"]["status"] != "training"
    if has_ended:
        wait_at_home(home, found["task"], BASELINE, notify)
    if stored := site_weights(home, found, LOCAL_ONLY):
        return stored
    if "site" in found and found["site"]["status"] in ("training", "pending"):
        remedy = "keep the node running, and try again when `bflnode model list` shows that model's scores"
    elif "unscored_reason" in found.get("site", ()):
        remedy = f"it stayed in the lost home; choose {GLOBAL}"
    elif "no_baseline_reason" in found.get("site", ()):
        remedy = found["site"]["no_baseline_reason"]
    else:
        remedy = "a withdrawal deletes it, and only a site with `training.control` makes one; see `bflnode model list`"
    raise OperationError(f"this home has no local-only model of the task: {remedy}")


def fixed_dataset(home: Home, found: Model) -> str:
    """The dataset that a model's task is bound to, or that was named when this home published it; may be empty."""
    if name := bound_dataset(home, found["task"]) or (found["site"].get("dataset", "") if "site" in found else ""):
        return name
    return choice["dataset"] if (choice := advance_choice(home, found["task"])) else ""


def own_data(home: Home, found: Model, task: Task | None = None) -> Path:
    """The `fixed_dataset` of a model's task; without one, a dataset that fits, or the first. The file may be missing.

    This is the task's view of the dataset, if it needs one and that can be derived. A caller in the node's own process
    gives the `task`, so that the node does not query itself.
    """
    name = fixed_dataset(home, found)
    if task is None:
        with open_reader(home) as reader:
            task = reader.task(reference=found["task"])
    try:
        return task_dataset(home, task, name)
    except DatasetError, UnknownArchitecture:
        return dataset_file(home, name or FIRST)


def column_mapping(home: Home, task: str) -> bytes:
    """The mapping with which this home reads tables for a task's model; empty if it has none."""
    from bflnode.fl.tables.shared_mapping import SiteMapping

    with open_reader(home) as reader:
        found = reader.model(task=task)
    try:
        return SiteMapping.of(load_shard(own_data(home, found), exact=False))
    except DatasetError:
        return b""


def dataset_file(home: Home, name: str) -> Path:
    """The file of a named dataset; it may be missing."""
    return DatasetStore.of(home.require()).path(name)


def task_records(task: Task) -> tuple[TaskSpecification, Terms | None]:
    """The specification and the terms in a node's response."""
    specification = parse_record(TaskSpecification, json.dumps(task["specification"]), "task")
    return specification, None if task["terms"] is None else parse_record(Terms, json.dumps(task["terms"]), "terms")


def task_dataset(home: Home, task: Task, name: str = "") -> Path:
    """The task's view of the named dataset, or of the first that fits; raises `DatasetError` if it does not fit."""
    (specification, terms), store = task_records(task), DatasetStore.of(home.require())
    if name and (misfit := store.misfit(name, specification, terms, is_named=True)):
        raise DatasetError(f"{store.path(name)} {misfit}")
    return store.for_task(name or store.fitting(specification, terms), specification, terms)
