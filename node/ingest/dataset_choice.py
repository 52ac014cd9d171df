"""Tells the owner when several datasets fit the same tasks, since a task trains on only one."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.samples import DatasetError

from .datasets import summary


def choice_note(name: str, datasets: Mapping[str, Path], budgets: Mapping[str, str] | None = None) -> str:
    """Which dataset tasks will use, if others are like `name`; otherwise empty.

    `datasets` is in order of choice, and `budgets` has the privacy budget of each.
    """
    kinds, classes = {}, {}
    for one, path in datasets.items():
        with suppress(DatasetError):
            known = summary(path)
            kinds[one] = known.input_shape, len(known.class_names), known.schema, known.preprocessing
            classes[one] = set(known.class_names)
    alike = [one for one, kind in kinds.items() if kind == kinds.get(name)]
    if len(alike) < 2:
        return ""
    other = alike[1] if alike[0] == name else alike[0]
    advice = f"To use all records, put them into one source and run `bflnode data add {other} SOURCE --force`."
    if budgets and budgets[name] != budgets[other]:
        advice = ""
    if classes[name] != classes[other]:
        advice = "Their classes differ, so a task that lists its `classes` fits only one of them."
    return (
        f"Dataset {other} can fit the same tasks, and a task trains on one dataset. Running tasks keep theirs. A new "
        f"task gets the dataset that you name with --data, or one with the task's name; otherwise automatic approval "
        f"prefers {alike[0]}. {advice}"
    ).rstrip()
