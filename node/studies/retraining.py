"""The request of `Node.retrain`: an earlier task's settings, published once for each call."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bflnode.node.api.learning_types import Task
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.recipe_task import RecipeSite
from bflnode.node.tasks.schema_file import with_inline_schema
from bflnode.node.tasks.task_file import flatten, merge_settings

from .draft_data import draft_data
from .earlier_task import EarlierTask, read_earlier_task
from .errors import SettingsError, translated
from .publication import Request
from .repeats.call import Call
from .repeats.identity import request_identity, with_contents
from .repeats.matching import is_cancelled
from .sites import Sites
from .task import Report
from .training_request import SHORTHANDS, dataset_name


@dataclass(frozen=True, slots=True)
class RetrainingRequest(Request):
    """Only the same call finds its task again: the earlier task has equal settings, but is no answer."""

    earlier: EarlierTask = field(kw_only=True)

    _REPEATING = "To train once more"

    def _draft(self) -> Draft:
        assert self.call is not None, "`retraining_request` gives one"
        order = Request._draft(self)
        with translated(SettingsError):
            for note in self.earlier.review(order, flatten(self.call.settings)):
                self.report(note)
        return order

    def _earlier_task(self, reader: Reader, order: Draft) -> Task | None:
        is_logged = self._repetition(order).is_logged
        found = (reader.task(reference=line["id"]) for line in reversed(reader.tasks()) if is_logged(line["id"]))
        return next((task for task in found if not is_cancelled(task)), None)


def retraining_request(
    home: Home, task: Task, reference: str, given: Mapping[str, Any], *, data: str, sites: Sites, report: Report
) -> RetrainingRequest:
    """The request for the task that `reference` has named. The reference, not the task, identifies the call."""
    settings = {key: value for key, value in given.items() if key not in SHORTHANDS}
    if training := {key: given[key] for key in SHORTHANDS if key in given}:
        settings = merge_settings(settings, {"training": training})
    with translated(SettingsError), open_reader(home) as reader:
        earlier = read_earlier_task(reader, home, task["id"], _argument)
        table = merge_settings(earlier.settings(flatten(settings)), with_inline_schema(settings, Path()))
        name, code = dataset_name(home, data), str(table.get("recipe", ""))
        own = draft_data(home, name, code, home.drafts, is_chosen=bool(data)) if name and code else None
    identity = request_identity({**with_contents(settings, Path()), "retrain": reference, "data": data})
    call, site = Call(settings, data, identity=identity), RecipeSite(data=own, notify=report)
    return RetrainingRequest(home, table, report, True, sites, site, call, earlier=earlier)


def _argument(key: str, value: str) -> str:
    return f"{key}={value.capitalize() if value.isdecimal() or value == 'false' else repr(value)}"
