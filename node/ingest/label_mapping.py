"""Which of a network's classes each class of a person's data is, for who joins.

Labels are numbers, and all nodes must mean the same by them. What belongs here: where the names of a network's classes
can be found, and what to do where somebody else's differ from them.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from pathlib import Path

from bflnode.fl.data.class_names import deciding_label, number_of
from bflnode.fl.data.samples import DatasetError, Shard, numbered_classes, printable, relabelled
from bflnode.fl.data.splitting import units_per_label
from bflnode.fl.models.architectures import Architecture

from .datasets import Summary, shown, summary

_Match = tuple[dict[int, int], tuple[str, ...]]
"""The new label of each label that occurs, and the new class names; no names if the data stays as it is."""


def in_network_classes(
    shard: Shard,
    tasks: Iterable[tuple[Architecture, tuple[str, ...]]],
    test_sets: Iterable[Path],
    *,
    is_ordered: bool = False,
) -> Shard:
    """The data with the labels of the first task whose classes have the same names.

    Names are found in the terms of a task, or in a test set. Data stay as they are where nobody has names to compare.

    Args:
        shard: whose class names a person chose, for folders say.
        tasks: of the network: the model of each, and the class names in its terms, if any.
        test_sets: of the network, as far as they are there.
        is_ordered: the person gave all classes in the network's order, maybe in another language.

    Raises:
        DatasetError: names differ, and nobody can tell which class is which; or a single record decides it.
    """
    tests = [found for path in test_sets if (found := _summary(path)) is not None]
    candidates = []
    for chosen, in_terms in tasks:
        if chosen.input_shape != shard.input_shape:
            continue
        sources = [in_terms, *(test.class_names for test in tests if test.input_shape == chosen.input_shape)]
        names = next((names for names in sources if len(names) == chosen.classes), ())
        if names or chosen.classes == shard.classes:
            candidates.append(names)
    if not candidates:
        return shard
    own = shard.train.class_names
    lookups = [(names, cache(partial(number_of, class_names=names))) for names in candidates]
    # R and MATLAB number classes from 1, which reads as an empty class 0 before the task's classes.
    is_one_too_many = own == numbered_classes(len(own)) and all(len(names) == len(own) - 1 for names in candidates)

    def is_named(present: Sequence[int]) -> bool:
        return any(all(lookup(own[label]) is not None for label in present) for _, lookup in lookups)

    def first_match(present: Sequence[int]) -> _Match | None:
        if is_one_too_many and (present[0], present[-1]) == (1, len(own) - 1) and not is_named(present):
            return {label: label - 1 for label in present}, candidates[0]
        matches = (_matched(own, present, names, lookup, is_ordered=is_ordered) for names, lookup in lookups)
        return next((match for match in matches if match is not None), None)

    counts = units_per_label(shard)
    deciding = deciding_label(counts, lambda present: match[0] if (match := first_match(present)) else None)
    if deciding is not None:
        raise DatasetError(
            f"the only record of class {printable(own[deciding])} decides which of the network's classes the others "
            f"are: name your classes as the network does ({shown(candidates[0])})"
        )
    matched = first_match(list(counts))
    if matched is not None:
        labels, names = matched
        return relabelled(shard, labels, names) if names else shard
    remedy = (
        "give --classes in that order, or leave it out"
        if is_ordered
        else (
            "rename your classes to match the network's and remove any others, or list yours in the network's order "
            "with --classes"
        )
    )
    raise DatasetError(f"the classes are {shown(own)}, and the network has {shown(candidates[0])}: {remedy}")


def own_names(read: Shard, matched: Shard) -> tuple[str, ...]:
    """What a person calls each of the network's classes; empty for those that the data lack.

    Args:
        read: the data as they were read.
        matched: the same with the network's labels.
    """
    names: list[set[str]] = [set() for _ in matched.train.class_names]
    for part, same in ((read.train, matched.train), (read.test, matched.test)):
        for own, label in set(zip(part.labels.tolist(), same.labels.tolist(), strict=True)):
            names[label].add(read.train.class_names[own])
    return tuple(" and ".join(sorted(found)) for found in names)


def _summary(path: Path) -> Summary | None:
    try:
        return summary(path)
    except DatasetError:
        return None


def _matched(
    own: tuple[str, ...],
    present: Sequence[int],
    names: tuple[str, ...],
    lookup: Callable[[str], int | None],
    *,
    is_ordered: bool,
) -> _Match | None:
    """Match the labels that occur with a task's class names, which `lookup` searches; None if a class is ambiguous."""
    unchanged = {label: label for label in present}
    found = {label: same for label in present if (same := lookup(own[label])) is not None}
    is_in_place = all(label == same for label, same in found.items())
    if len(found) == len(present) and (is_in_place or not is_ordered):
        return found, names
    if not names or own == numbered_classes(len(own)):
        return unchanged, ()
    if len(own) == len(names):
        if not found and names == numbered_classes(len(names)):
            return unchanged, ()
        if is_ordered and is_in_place:
            return unchanged, names
    return None
