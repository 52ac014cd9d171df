"""The dataset with which a home applies or evaluates the model of a task that it has not taken part in."""

import re
from collections.abc import Sequence
from contextlib import suppress

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.api.learning_types import Model, Task
from bflnode.node.config.dataset_names import NAME_PATTERN
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.formatting import listed, short

from .local_models import fixed_dataset, task_records


def unbound_choice_note(home: Home, found: Model) -> str:
    """Which of several fitting datasets `own_data` takes for a built-in model; empty if it has no choice."""
    store = DatasetStore.of(home)
    if len(store.names()) < 2 or fixed_dataset(home, found):
        return ""
    with open_reader(home) as reader:
        task = reader.task(reference=found["task"])
    records, fitting = task_records(task), []
    for name in store.names():
        with suppress(DatasetError, UnknownArchitecture):
            if not store.misfit(name, *records):
                fitting.append(name)
    return _note(task, fitting, needs_code_approval=False)


def approved_dataset(task: Task, approved: Sequence[str]) -> tuple[str, str]:
    """The dataset for a recipe's model among the approved ones, and a note if there are others. Both may be empty."""
    return _preferred(task, approved), _note(task, approved, needs_code_approval=True)


def _preferred(task: Task, names: Sequence[str]) -> str:
    return task["name"] if task["name"] in names else next(iter(names), "")


def _note(task: Task, names: Sequence[str], *, needs_code_approval: bool) -> str:
    if len(names) < 2:
        return ""
    name, namesake = _preferred(task, names), task["name"]
    others = [one for one in names if one != name]
    why = "which has the task's name" if name == namesake else "only because it is the first"
    text = (
        f"this home has not taken part in the task, so it uses dataset {name} as the model's local data, {why}. "
        f"It could also use {listed(others)}"
    )
    if name != namesake and re.fullmatch(NAME_PATTERN, namesake):
        command = f"bflnode data add {namesake} SOURCE --task {short(task['id'])}"
        text += f". To choose, add the data under the task's name: `{command}`"
        text += f", then `bflnode recipe add FOLDER --data {namesake}`" * needs_code_approval
    if not needs_code_approval:
        text += ". `model eval --data NAME` evaluates on another dataset, and --no-prior leaves out the label prior"
    return text
