"""Finds a task's model at this site, and the local dataset that belongs to it."""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.record_json import parse_record
from bflnode.fl.data.samples import DatasetError, load_shard
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api.client import fetch_model
from bflnode.node.api.errors import InspectionError, QuestionError, UnreachableError
from bflnode.node.api.learning_types import Model, Task
from bflnode.node.api.site_model_text import (
    NEW_SPLIT_WARNING,
    POSTPONED_BASELINE,
    UNSCORED_WARNING,
    baseline_text,
    choice_text,
    status_text,
)
from bflnode.node.api.site_model_types import BEST_MODEL, CHOICES, GLOBAL, LOCAL_ONLY, PERSONALISED
from bflnode.node.api.site_scores import awaits_baseline
from bflnode.node.api.wait_types import FINAL_SCORING, download_text, phase_text
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.data.datasets import summary
from bflnode.node.data.model_files import task_model_of
from bflnode.node.data.recipes import RecipeStore
from bflnode.node.formatting import printable
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.outputs.pending_baselines import is_baseline_postponed, pending_rounds
from bflnode.node.privacy.outputs.personal_models import (
    StoredModel,
)
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.runtime.health import Cause
from bflnode.node.state.privacy_ledger import bound_dataset
from bflnode.node.workers.worker_protocol import Memory
from bflnode.storage.home_lock import running_pid

from .errors import OperationError
from .results import fetch_result
from .results import site_weights as site_weights
from .waiting import Notify, PhaseLines, ignore

FETCH_WAIT_S = 10.0
"""How long a running node is given to fetch the model that it trains from next: a learning round has just ended."""

POLL_S = 0.2

BASELINE_POLL_S = 1.0
"""Between two queries while a baseline trains. Each costs the node CPU time, and ten start a deferred baseline."""

SCORING_S = 300.0
"""How long a site may take to score its models once the baseline is trained. The training itself has no limit."""

IDLE_S = 30.0
"""A node that shows no work on pending scores for this long is not awaited. It pauses for twelve seconds at most."""


def current_model(reader: Reader, notify: Notify = ignore, **choice: Any) -> Model:
    """The model that the node trains from next. A running node gets some time to fetch and to personalise it."""
    deadline = time.monotonic() + FETCH_WAIT_S
    while (found := reader.model(**choice))["path"] is None and reader.is_running and time.monotonic() < deadline:
        ask_peers(reader, found)
        time.sleep(POLL_S)
    deadline, has_notified = time.monotonic() + SCORING_S, False
    while "is_personalising" in found.get("site", ()) and reader.is_running and time.monotonic() < deadline:
        if not has_notified:
            notify("waiting for the node to personalise its model")
            has_notified = True
        time.sleep(POLL_S)
        found = reader.model(**choice)
    if found["path"] is None and reader.is_running:
        for download in reader.status().get("downloads", ()):
            if download["id"] == found["id"]:
                found["download"] = download
    return found


def recipe_cautions(home: Home, found: Model | Task, task: str) -> list[str]:
    """This site's warnings about a recipe's result, such as trained tensors that the model file lacks."""
    if not found["needs_code_approval"]:
        return []
    warnings = RecipeStore(home).training_warnings(found["architecture"], bytes.fromhex(task))
    return [f"At this site, {text}." for text in warnings]


def ask_peers(reader: Reader, found: Model) -> None:
    """Have a running node fetch a model from its peers. `stored_path` reports a failure."""
    if url := reader.status()["rpc"]:
        with suppress(InspectionError):
            fetch_model(url, identifier=found["id"], task=found["task"])


def stored_path(found: Model) -> str:
    """The file of a model; it must be on this disk."""
    if found["path"] is None and "download" in found:
        raise OperationError(
            f"the {found['origin']} is still being downloaded ({download_text(found['download'])}): "
            "try again when `bflnode status` no longer lists it"
        )
    if found["path"] is None:
        raise OperationError(
            f"the {found['origin']} ({found['id']}) is not on this disk: it was never fetched or has been pruned; "
            "`bflnode model list --full` shows the stored models; a running node fetches its current model from peers, "
            f"and `bflnode task result {found['task'][:12]}` fetches the task's result"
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
    of_all_models = [*site["warnings"][: site["is_uninformative"]], *filter(None, [site.get("label_warning")])]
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
    """The result of a model's task, on this disk. If the sites formed groups, `notify` learns which of them it fits."""
    if "has_group_model" in found.get("site", ()):
        with open_reader(home) as reader:
            result = reader.result(task=found["task"])
        for note in result["notes"] if result["groups"] else ():
            notify(note)
    if "site" in found and found["site"]["result"] == found["id"]:
        return {**found, "origin": f"global model of round {found['round']}"}
    with open_reader(home) as reader:
        return fetch_result(reader, found["task"], "", notify)


def baseline_progress(name: str, home: Home, task: str) -> str:
    """A site's steps, or what its baseline waits for; empty if there is nothing to say."""
    with suppress(QuestionError, UnreachableError), open_reader(home) as reader:
        working = reader.status().get("progress", ())
        if own := next((one for one in working if one["task"] == task), None):
            return printable(phase_text(own, name))
        if others := [one["task_name"] for one in working]:
            return printable(f"the baseline of {name} is waiting for its turn; the node is busy with {others[0]!r}")
    return ""


class _SiteWait:
    """Follows one site's baseline and, `with_scores`, the final scoring after it."""

    def __init__(self, name: str, home: Home, task: str, *, with_scores: bool) -> None:
        self.name, self.home, self.rounds_left = name, home, 0
        self._task, self._with_scores = task, with_scores
        self._trained_s = self._worked_s = time.monotonic()

    def is_unfinished(self, warn: Notify) -> bool:
        """Poll the node, which also starts a deferred baseline. False, with a warning, if waiting is of no use."""
        self.rounds_left = len(pending_rounds(self.home, self._task))
        if not (self.rounds_left or self._with_scores):
            return False
        try:
            obstacle = self._obstacle()
        except UnreachableError:
            obstacle = "its node does not respond: see its log" if self._is_idle() else ""
        except QuestionError:  # the site does not know the task
            return False
        if obstacle:
            missing = "local-only baseline is" if self.rounds_left else "final scores are"
            warn(printable(f"the {missing} unfinished at {self.name}, and {obstacle}"))
        return obstacle == ""

    def _obstacle(self) -> str | None:
        """Why the work will not end; empty while it goes on, and None if nothing is left."""
        stopped = f"its node is stopped: {self.home.how_to_start}" if self.rounds_left else None
        if running_pid(self.home.root) is None:
            return stopped
        with open_reader(self.home) as reader:
            site, now_s = reader.model(task=self._task).get("site"), time.monotonic()
            if not reader.is_running:
                return stopped
            if site is None or not (self.rounds_left or site["status"] == "pending"):
                return None
            if self.rounds_left:
                self._trained_s = self._worked_s = now_s
            elif "is_personalising" in site or _may_be_scoring(reader):
                self._worked_s = now_s
            elif self._is_idle():
                return f"its node is not working on them: {evaluation_failure(reader) or 'see its log'}"
        return "its node is still scoring: try again later" if now_s > self._trained_s + SCORING_S else ""

    def _is_idle(self) -> bool:
        return time.monotonic() > self._worked_s + IDLE_S


def _may_be_scoring(reader: Reader) -> bool:
    """Tasks are scored one after the other, each after any download. A node before version 0.7 reports no phases."""
    status = reader.status()
    if "progress" not in status:
        return True
    return bool(status.get("downloads")) or any(one["phase"] == FINAL_SCORING for one in status["progress"])


def evaluation_failure(reader: Reader) -> str:
    """The node's warning that local metrics are missing; otherwise empty."""
    warnings = reader.health().get("warnings", ())
    return next((one["text"] for one in warnings if one["cause"] == Cause.EVALUATION.value), "")


def wait_for_baselines(
    homes: Mapping[str, Home], task: str, notify: Notify, warn: Notify, *, with_scores: bool = True
) -> None:
    """Return when each of the named sites has trained and scored its baseline, or will not; `warn` is told why not."""
    sites = [_SiteWait(name, home, task, with_scores=with_scores) for name, home in homes.items()]
    said, steps = 0, PhaseLines(notify)
    while sites := [site for site in sites if site.is_unfinished(warn)]:
        slowest = max(sites, key=lambda site: site.rounds_left)
        left, names = slowest.rounds_left, printable(", ".join(site.name for site in sites))
        if left and left != said:
            notify(f"waiting for the local-only baseline of {names} ({left} round{'s' * (left > 1)} left)")
        if left:
            steps.update(left, partial(baseline_progress, slowest.name, slowest.home, task))
        else:
            steps.update(FINAL_SCORING, partial(str, f"waiting for the final scores of {names}"))
        said = left
        time.sleep(BASELINE_POLL_S if left else BASELINE_POLL_S / 2)
    for name, home in homes.items():
        if is_baseline_postponed(home, task):
            warn(printable(f"at {name}, {POSTPONED_BASELINE}"))


def local_model(home: Home, found: Model, notify: Notify = ignore) -> tuple[StoredModel, bytes]:
    """`site_weights` of the local-only model, which must exist. After the task, this waits for its last round."""
    has_ended = "site" in found and found["site"]["status"] != "training"
    if has_ended:
        wait_for_baselines({"this node": home}, found["task"], notify, notify, with_scores=False)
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


def own_data(home: Home, found: Model) -> Path:
    """The dataset bound to a model's task; without a binding, one that fits, or the first. The file may be missing.

    Of a registered table, this is the task's view if it can be derived.
    """
    name = bound_dataset(home, found["task"]) or (found["site"].get("dataset", "") if "site" in found else "")
    try:
        if name and not summary(dataset_file(home, name)).is_table:
            return dataset_file(home, name)
    except DatasetError:
        return dataset_file(home, name)
    with open_reader(home) as reader:
        task = reader.task(reference=found["task"])
    try:
        return task_dataset(home, task, name)
    except (DatasetError, UnknownArchitecture):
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


def text_column(home: Home, found: Model) -> str:
    """The column from which this home read the texts for a model's task; empty if it has none."""
    encoder = task_model_of(found).manifest.preprocessing.encoder if found["defines_inputs"] else None
    if encoder is None or encoder.modality != "text":
        return ""
    try:
        return load_shard(own_data(home, found), exact=False).text_column
    except DatasetError:
        return ""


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
    return store.view(name or store.fitting(specification, terms), terms)
