"""Decides whether a request repeats the one that published an earlier task, or that left an unconfirmed attempt.

The `RequestLog` decides for the tasks of version 0.8.0 and later, and `OlderTasks` for the others. A recipe may read a
checkpoint that no argument names, so other initial or frozen weights make a new request, unless an update may have
caused them.
"""

from dataclasses import replace
from importlib.metadata import version

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.chain.transaction import TaskPublish, Transaction
from bflnode.node.api.learning_types import Task
from bflnode.node.config.home import Home
from bflnode.node.operations.local_models import task_records
from bflnode.node.operations.review import has_settings_of, publishes_draft
from bflnode.node.queries.reader import Reader
from bflnode.node.tasks.publish import Draft

from .call import Call, CallRecords
from .identity import LoggedRequest, RequestLog
from .older_tasks import OlderTasks
from .older_tasks import name_identity as name_identity
from .task_values import differing_keys


def is_cancelled(task: Task) -> bool:
    """Whether a task was cancelled, even if its last round is still running."""
    return task["status"] == "cancelled" or task["is_cancelled"]


class Repetition:
    """A call with today's draft for it, which is compared with the earlier tasks of its home."""

    def __init__(self, home: Home, call: Call, draft: Draft) -> None:
        assert draft.settings is not None, "a draft keeps its settings"
        self._home, self._call, self._draft, self._settings = home, call, draft, draft.settings
        self._log, self._older = RequestLog(home), OlderTasks(home, call, draft)
        weights = draft.body.specification.initial_model.hex()
        self._entry = LoggedRequest(call.identity, call.dataset, version("bflnode"), weights, "", is_new=False)
        self._signed: set[str] = set()
        entries = self._log.entries() if call.identity else []
        self._logged_tasks = {one.task for one in entries if one.is_new}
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
            if self._answers(task["id"], specification, terms):
                if self._has_weights(task["id"], specification):
                    return task
                if self._is_first_in_version:
                    rebuilt = rebuilt or task
            elif equal is None and self._equals_draft(task):
                equal = task
        return equal or rebuilt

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
        if task not in self._logged_tasks:
            is_same = publishes_draft(self._draft, transaction) or self._older.is_attempt(body)
        else:
            is_same = self.is_logged(task)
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

    def first_recipe(self, task: Task) -> str:
        """The task's recipe.py, if a release wrote it for this call's code; otherwise empty."""
        return self._older.first_recipe(task)

    def _may_answer(self, task: str, name: str) -> bool:
        """Spares reading the tasks of other calls."""
        if self.is_logged(task) or name == self._draft.body.specification.name:
            return True
        return task not in self._logged_tasks and self._older.may_answer(task, name)

    def _answers(self, task: str, specification: TaskSpecification, terms: Terms) -> bool:
        """Whether a task on the chain has the call's arguments and files."""
        if task in self._logged_tasks or any(one.task == task for one in self._earlier):
            return self.is_logged(task)
        return self._older.answers(task, specification, terms)

    def _has_weights(self, task: str, specification: TaskSpecification) -> bool:
        """Whether a recipe, which may read a checkpoint, builds the same weights as for that task before."""
        if not self._settings.needs_code_approval or specification.initial_model.hex() == self._entry.weights:
            return True
        return any(one.task == task and one.weights == self._entry.weights for one in self._earlier)

    def _has_changed_base(self, task: str, terms: Terms) -> bool:
        """Whether this version published the task for the call, and the recipe now builds other frozen tensors."""
        is_own = any(one.task == task and one.is_new and one.version == self._entry.version for one in self._earlier)
        return is_own and self._older.has_other_base(terms)

    @property
    def _is_first_in_version(self) -> bool:
        """Whether this version has not built the request's model before, so that an update may explain new weights."""
        return bool(self._call.identity) and all(one.version != self._entry.version for one in self._earlier)

    def _equals_draft(self, task: Task) -> bool:
        """Whether other arguments have given the same task. A sealed validation set cannot be compared."""
        if task["name"] != self._draft.body.specification.name:
            return False
        if not self._call.is_named:  # its name has the hash of the settings and files
            return not (task["id"] in self._logged_tasks and self._call.gives("validation"))
        is_recorded = task["id"] in self._logged_tasks or bool(CallRecords(self._home).digests(task["id"]))
        return has_settings_of(task, self._draft.body) and not (is_recorded and self._call.gives("validation"))
