"""Recognises a dataset that has a task's class names under other numbers."""

from bflnode.fl.data.samples import numbered_classes


def is_reordered(own: tuple[str, ...], task: tuple[str, ...]) -> bool:
    """Whether matching by position would give a class the name of another. Mere numbers may be renamed freely."""
    return own != numbered_classes(len(own)) and set(own) <= set(task) and task[: len(own)] != own
