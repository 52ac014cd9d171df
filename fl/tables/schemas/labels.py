"""The label reader: what the cells of a label column, the names of class folders or an array's labels mean.

Signs are part of a label, and letter case and a float's `.0` are not. A class of the task is never a missing value.
Given the task's classes, each label is read by itself, so no record changes the class of another. Matching a label with
a class is in `class_names`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from bflnode.fl.data.class_names import label_key, number_of, whole_number
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tables.values.cells import as_text, is_missing_category, is_number, negative_signs, plain

from .findings import SHOWN_VALUES

SEPARATOR = "|"
"""Joins the classes of a multi-label cell, as in `Effusion|Mass`."""


@dataclass(frozen=True, slots=True)
class LabelRules:
    """What is known about labels besides their spelling.

    Attributes:
        classes: the task's classes; empty if the labels define them.
        renamed: the column mapping file's `value` entries. An empty name leaves the records out.
        missing: its `missing` entry, if it has one. With an empty list, only empty cells are missing values.
    """

    classes: tuple[str, ...] = ()
    renamed: Mapping[str, str] = field(default_factory=dict)
    missing: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class ReadLabels:
    """The result of `read_labels`.

    Attributes:
        names: each record's label, in one spelling per class; empty for a missing value.
        multiple: the labels among them that name several classes, which the caller must refuse.
        notes: warnings about spellings that were merged or taken for missing values.
    """

    names: list[str]
    multiple: list[str]
    notes: list[str]


def read_labels(cells: Sequence[str], rules: LabelRules) -> ReadLabels:
    """Read one label per record. Labels that are no class of the task are returned too, for the caller to refuse."""
    counts = Counter(cells)
    spelled = {cell: "".join(filter(is_printable, as_text(cell))) for cell in counts}  # a manifest needs this
    reader = _Reader(rules, spelled.values())
    meant, markers, kept = dict[str, str](), Counter[str](), Counter[str]()
    for cell, text in spelled.items():
        name = reader.stated(text)
        if name is None and reader.is_marker(text):
            markers[text] += counts[cell]
            name = ""
        meant[cell] = text if name is None else name
        kept[meant[cell]] += counts[cell]
    del markers[""], kept[""]
    merged = _merged(kept, rules.classes)
    labels = sorted(set(merged.values()))
    return ReadLabels(
        [merged.get(meant[cell], "") for cell in cells],
        [name for name in labels if SEPARATOR in name.strip(SEPARATOR) and number_of(name, rules.classes) is None],
        [*_marker_notes(markers), *_spelling_notes(merged, rules.classes)],
    )


def doubtful_classes(class_names: Sequence[str], histogram: Sequence[int]) -> str:
    """Signs that an earlier version misread a stored dataset's labels, as the predicate of a sentence; else empty."""
    read, found = read_labels(class_names, LabelRules()), []
    sizes = Counter(read.names)
    pairs = list(zip(class_names, read.names, strict=True))
    for names, fault in (
        ([own for own, name in pairs if name and sizes[name] > 1], "may be spellings of one class"),
        ([own for own, name in pairs if not name], "may be missing values"),
        (read.multiple, "may be several classes"),
    ):
        if names:
            found.append(f"has the classes {_listed([repr(name) for name in names])}, which {fault}")
    if tuple(class_names) == ("0", "1") and not histogram[0]:
        found.append("has only samples of class 1, which may include those labelled -1")
    return ", and ".join(found)


class _Reader:
    """Decides whether a label is renamed or missing."""

    def __init__(self, rules: LabelRules, texts: Iterable[str]) -> None:
        self._rules = rules
        self._renamed = {as_text(own): name for own, name in rules.renamed.items()}
        self._renamed_keys = {label_key(own): name for own, name in self._renamed.items()}
        self._missing_keys = set(map(label_key, rules.missing or ()))
        self._negative = negative_signs(rules.classes or texts)
        self._among_numbers = bool(rules.classes) and all(map(is_number, rules.classes))

    def stated(self, text: str) -> str | None:
        """The label according to the column mapping file; None if that says nothing about it."""
        if text in self._renamed:
            return self._renamed[text]
        if label_key(text) in self._missing_keys:
            return ""
        return None if text in self._rules.classes else self._renamed_keys.get(label_key(text))

    def is_marker(self, text: str) -> bool:
        """Whether a label is a usual spelling of a missing value, and neither a class nor a negative test result."""
        if text in self._negative or number_of(text, self._rules.classes) is not None:
            return False
        return is_missing_category(plain(text), self._rules.missing, among_numbers=self._among_numbers)


def _merged(counts: Counter[str], classes: tuple[str, ...]) -> dict[str, str]:
    """Map each label to the most frequent spelling of its class. Character datasets need both `A` and `a`."""
    groups: dict[int | str, list[str]] = {}
    for name in counts:
        number = number_of(name, classes)
        key = name if len(name) == 1 and name.isalpha() else label_key(name)
        groups.setdefault(key if number is None else number, []).append(name)
    merged: dict[str, str] = {}
    for group, names in groups.items():
        usual = max(names, key=lambda name: (counts[name], name))
        if isinstance(group, str) and not usual.startswith("+"):
            usual = whole_number(usual) or usual
        merged |= dict.fromkeys(names, usual)
    return merged


def _marker_notes(markers: Counter[str]) -> list[str]:
    if not markers:
        return []
    listed = _listed([f"{text!r} ({count})" for text, count in markers.most_common()])
    return [f"the label {listed} counts as missing: if it is a class, rename it or list it in the task's classes"]


def _spelling_notes(merged: Mapping[str, str], classes: tuple[str, ...]) -> list[str]:
    notes = []
    sizes = Counter(merged.values())
    meant = {name: name if (number := number_of(name, classes)) is None else classes[number] for name in sizes}
    if pairs := [
        f"{own!r} counts as {meant[name]!r}"
        for own, name in sorted(merged.items())
        if own != meant[name] and sizes[name] > 1
    ]:
        notes.append(f"the label {_listed(pairs)}: if they are different classes, list both in the task's classes")
    twins = sorted(name for name in sizes if name != name.lower() and name.lower() in sizes and name not in classes)
    if twins:
        listed = _listed([f"{name!r} and {name.lower()!r}" for name in twins])
        notes.append(f"the labels {listed} are different classes: if they mean the same, spell them alike")
    return notes


def _listed(items: Sequence[str]) -> str:
    more = len(items) - SHOWN_VALUES
    return ", ".join(items[:SHOWN_VALUES]) + (f" and {more} more" if more > 0 else "")
