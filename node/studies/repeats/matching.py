"""Decides whether a request repeats the one that published an earlier task, or that left an unconfirmed attempt.

The `RequestLog` decides. A recipe may read a checkpoint that no argument names, so other initial or frozen weights make
a new request, unless an update may have caused them.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import replace
from importlib.metadata import version
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Terms
from bflnode.consensus.chain.transaction import TaskPublish, Transaction
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.models.architectures import ALL_NAMES
from bflnode.fl.tensors.sketch import is_same_fingerprint
from bflnode.node.actions.prediction.local_models import task_records
from bflnode.node.actions.publishing.review import has_settings_of, publishes_draft
from bflnode.node.api.learning_types import Task
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import Reader
from bflnode.node.tasks.publish import Draft
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

from .call import Call
from .identity import LoggedRequest, RequestLog
from .task_values import differing_keys

DEFAULT_LABEL = "model"
"""Begins the derived name of a task whose call names no model, unless the dataset chooses one."""

_DERIVED_NAME = re.compile(r"(?P<label>.+)-[0-9a-f]{8}")

_QUERY_FIELDS = ("method", "plan", "columns", "has_site_effects", "report_times_milli")
"""The fields of `SumTerms` that the analyses determine, whatever the chain's edition and members."""


def analysis_query(terms: Mapping[str, Any]) -> str:
    """The terms that decide the result of an analysis: the schema, the analyses and the privacy budget."""
    sums = terms["sums"]
    return json.dumps([terms.get("schema"), terms.get("epsilon_milli"), *(sums.get(key) for key in _QUERY_FIELDS)])


def name_identity(settings: Mapping[str, Any], specification: TaskSpecification, manifest: bytes, schema: bytes) -> str:
    """The text whose hash completes the name of an unnamed task."""
    files = [specification.initial_model.hex(), specification.probe_set.hex(), manifest, schema]
    return json.dumps([settings, files], sort_keys=True, default=str)


def is_cancelled(task: Task) -> bool:
    """Whether a task was cancelled, even if its last round is still running."""
    return task["status"] == "cancelled" or task["is_cancelled"]


class Repetition:
    """A call with today's draft for it, which is compared with the earlier tasks of its home."""

    def __init__(self, home: Home, call: Call, draft: Draft) -> None:
        assert draft.settings is not None, "a draft keeps its settings"
        self._home, self._call, self._draft, self._settings = home, call, draft, draft.settings
        self._log = RequestLog(home)
        weights = draft.body.specification.initial_model.hex()
        self._entry = LoggedRequest(call.identity, call.dataset, version("bflnode"), weights, "", is_new=False)
        self._signed: set[str] = set()
        entries = self._log.entries() if call.identity else []
        self._logged_tasks = {one.task for one in entries if one.is_new}
        self._known_tasks = {one.task for one in entries}
        self._earlier = [one for one in entries if one.identity == call.identity]

    def earlier_task(self, reader: Reader) -> Task | None:
        """The newest uncancelled training task that answers this call, or else the newest that equals the draft.

        A task with the draft's initial weights comes before one for which another version has built other weights.
        """
        account, rebuilt, equal = reader.account()["account"], None, None
        for line in reversed(reader.tasks()):
            if line["requester"] != account or not line["has_model"] or not self._may_answer(line["id"], line["name"]):
                continue
            task = reader.task(reference=line["id"])
            specification, terms = task_records(task)
            if terms is None or is_cancelled(task) or self._has_changed_base(task["id"], terms):
                continue
            if self.is_logged(task["id"]):
                if self._has_weights(task["id"], specification):
                    return task
                if self._is_first_in_version:
                    rebuilt = rebuilt or task
            elif equal is None and self._equals_draft(task):
                equal = task
        return equal or rebuilt

    def unlogged_namesakes(self, reader: Reader) -> list[Task]:
        """The account's uncancelled training tasks that this call may have published without logging it, newest first.

        Versions up to 0.7.0 kept no log, and a backup lacks the later entries. Nobody's call has published a founding
        task, or its repetitions.
        """
        account = reader.account()["account"]
        tasks = [
            reader.task(reference=line["id"])
            for line in reversed(reader.tasks())
            if line["requester"] == account and line["has_model"] and line["id"] not in self._known_tasks
            if self._may_have_named(line["name"])
        ]
        founding = {task["name"] for task in tasks if task["is_founding"]}
        return [task for task in tasks if task["name"] not in founding and not is_cancelled(task)]

    def cancelled_task(self, reader: Reader) -> Task | None:
        """The newest task that the log has for this call, if that task was cancelled."""
        logged = [line["id"] for line in reader.tasks() if self.is_logged(line["id"])]
        return task if logged and is_cancelled(task := reader.task(reference=logged[-1])) else None

    def is_logged(self, task: str) -> bool:
        """Whether the log has this request with the task of this id. A dataset that only one of them had is ignored."""
        datasets = {one.dataset for one in self._earlier if one.task == task}
        return bool(datasets & {"", self._call.dataset} if self._call.dataset else datasets)

    def is_attempt(self, transaction: Transaction) -> bool:
        """Whether an unconfirmed transaction was signed for this request."""
        if not isinstance(body := transaction.body, TaskPublish):
            return False
        task = transaction.id.hex()
        if self._has_changed_base(task, body.terms):
            return False
        is_same = self.is_logged(task) if task in self._logged_tasks else publishes_draft(self._draft, transaction)
        if is_same:
            return self._has_weights(task, body.specification) or self._is_first_in_version
        return publishes_draft(self._draft, transaction) and not self._call.gives("validation")

    def record_attempt(self, task: str) -> None:
        """Log the id of a new transaction for this request, before it is sent."""
        self._signed.add(task)
        if self._call.identity:
            self._log.add(replace(self._entry, task=task, is_new=True))

    def record_reuse(self, task: str) -> None:
        """Log that an earlier task answers this request, whatever its defaults become."""
        entry = replace(self._entry, task=task)
        if self._call.identity and entry not in (replace(one, is_new=False) for one in self._earlier):
            self._log.add(entry)

    def has_signed(self, task: str) -> bool:
        """Whether the task with this id is new, and not an earlier attempt that was resumed."""
        return task in self._signed

    def weights_warning(self, task: Task) -> str:
        """A warning if the recipe now builds other initial weights than a reused task has; otherwise empty."""
        if not self._settings.needs_code_approval or task["specification"]["initial_model"] == self._entry.weights:
            return ""
        return (
            "Warning: it keeps the initial weights that another version of bflnode built, and your code now gives "
            "others. If you have changed a checkpoint or the seed, publish under another name."
        )

    def settings_warning(self, task: Task) -> str:
        """A warning if a reused task has other settings than the draft; otherwise empty."""
        specification, terms = task_records(task)
        assert terms is not None, "it was published"
        keys = differing_keys(specification, terms, self._draft.body)
        return f"Warning: it keeps its own settings, and a new task would differ in: {', '.join(keys)}." if keys else ""

    def _may_answer(self, task: str, name: str) -> bool:
        """Spares reading the tasks of other calls."""
        return self.is_logged(task) or name == self._draft.body.specification.name

    def _may_have_named(self, name: str) -> bool:
        """Whether a task has the call's name, or its label. The default model, and so its label, may have changed."""
        own = self._draft.body.specification.name
        if self._call.is_named or not (derived := _DERIVED_NAME.fullmatch(name)):
            return name == own
        has_default_model = not (self._settings.needs_code_approval or self._call.gives("architecture"))
        if has_default_model and derived["label"] in (*ALL_NAMES, DEFAULT_LABEL):
            return True
        return derived["label"] == own.rpartition("-")[0]

    def _has_weights(self, task: str, specification: TaskSpecification) -> bool:
        """Whether a recipe, which may read a checkpoint, builds the same weights as for that task before."""
        if not self._settings.needs_code_approval or specification.initial_model.hex() == self._entry.weights:
            return True
        return any(one.task == task and one.weights == self._entry.weights for one in self._earlier)

    def _has_changed_base(self, task: str, terms: Terms) -> bool:
        """Whether this version published the task for the call, and the recipe now builds other frozen tensors."""
        is_own = any(one.task == task and one.is_new and one.version == self._entry.version for one in self._earlier)
        content = self._manifest(terms.manifest) if is_own and self._settings.needs_code_approval else b""
        manifests = (TaskManifest.from_bytes(content), self._draft.model.manifest) if content else ()
        bases = [module.frozen for one in manifests if (module := one.module or one.loop) and module.frozen]
        return len(bases) == 2 and not is_same_fingerprint(bases[0], bases[1])

    def _manifest(self, blob: BlobId) -> bytes:
        """An earlier task's manifest; empty if it has none, or if neither the draft nor the home has it."""
        known = {self._draft.body.terms.manifest: self._draft.manifest, NO_BLOB: b""}
        try:
            return known[blob] if blob in known else BlobStore(self._home.blobs, is_shared=True).get(blob)
        except MissingError:
            return b""

    @property
    def _is_first_in_version(self) -> bool:
        """Whether this version has not built the request's model before, so that an update may explain new weights."""
        return bool(self._call.identity) and all(one.version != self._entry.version for one in self._earlier)

    def _equals_draft(self, task: Task) -> bool:
        """Whether other arguments have given the same task. A sealed validation set cannot be compared."""
        if task["name"] != self._draft.body.specification.name:
            return False
        if self._call.gives("validation") and (self._call.is_named or task["id"] in self._logged_tasks):
            return False
        return not self._call.is_named or has_settings_of(task, self._draft.body)  # a derived name has their hash
