"""A pin records the rows, values and row sets of an analysis at a site, so that later analyses can be compared with it.

It has a key for each row and a digest for each column, but no values. Rows are recognised by their keys. Without
identifiers the keys of two datasets may differ, and then the rows' values in common columns take their place.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from .columns import ColumnDigest, Columns, Keys, Positions, numbered, positions_in
from .leverage import Bits

OTHER_TIMES = "it reports survival at other times"

UNRECOGNISED = (
    "the node cannot tell which rows are the same (that needs a table that is registered once with a data "
    "dictionary, or the same identifiers, given with --unit, in both exports)"
)


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Pin:
    """One task's use of one dataset. Arrays are in the order of ascending row keys.

    Attributes:
        keys: (rows,), of all rows of the dataset, used or not.
        content: (rows,), `numbered` hashes of the values in `columns`; empty if the keys come from identifiers.
        columns: digests of the columns that the task uses, by `Columns` key.
        target: the key of the dataset's target column.
        dropped: rows of the source without a usable target, which have no key here.
        unlabelled: the keys of those rows whose target cell is empty, if the dataset is a view of a registered table.
        chosen: (sets, bytes), the packed row sets as they would be without empty cells.
        actual: (sets, bytes), the same sets as they are summed.
        report_times: the times at which survival is reported, by the key of the time column.
    """

    keys: Keys
    content: Keys
    columns: Mapping[str, ColumnDigest]
    target: str
    dropped: int
    unlabelled: Keys
    chosen: Bits
    actual: Bits
    report_times: Mapping[str, tuple[float, ...]]

    @property
    def has_empty_cells(self) -> bool:
        """Whether empty cells change any of the row sets."""
        return not np.array_equal(self.chosen, self.actual)


@dataclass(frozen=True, slots=True)
class Comparison:
    """An earlier pin and the present dataset.

    Attributes:
        positions: for each row of the pin, its index in the present dataset; -1 if it is not there.
        differences: why the pair counts as differencing, as clauses for a message.
    """

    positions: Positions
    differences: tuple[str, ...]


def compare(pin: Pin, own: Pin, present: Columns, earlier: Callable[[], Columns | None]) -> Comparison:
    """Find the rows of an earlier pin in the present dataset, and compare the columns that both tasks use.

    Args:
        pin: of the earlier task.
        own: of the present task.
        present: the present task's dataset.
        earlier: returns the earlier task's dataset if it still exists unchanged. It is called only if needed.
    """
    shared = sorted(pin.columns.keys() & own.columns.keys())
    positions = _recognise(pin, present, earlier)
    if positions is None:
        positions = np.full(len(pin.keys), -1, np.intp)
        found = _changed_unordered(pin, own, shared) or _other_source(pin, own) or [UNRECOGNISED]
    elif other_rows := _other_rows(pin, own, positions):
        found = _changed_unordered(pin, own, shared) or other_rows
    else:
        found = list(_changed_columns(pin, present, shared, positions, earlier))
    if any(own.report_times.get(key, times) != times for key, times in pin.report_times.items()):
        found.append(OTHER_TIMES)
    return Comparison(positions, tuple(found))


def _recognise(pin: Pin, present: Columns, earlier: Callable[[], Columns | None]) -> Positions | None:
    if np.array_equal(pin.keys, present.keys[present.order]):
        return present.order
    by_key = positions_in(present.keys, pin.keys)
    if (by_key >= 0).all() or ((by_key >= 0).any() and not len(pin.content)):
        return by_key
    if len(pin.content) and pin.columns.keys() <= set(present.names):
        # Rows that agree in all pinned columns are in the same sets, so their order does not matter.
        by_content = positions_in(numbered(present.content(pin.columns)), pin.content)
        if (by_content >= 0).all():
            return by_content
    if (by_key >= 0).any():
        return by_key
    dataset = earlier()
    return None if dataset is None else _joined(pin, dataset, present)


def _joined(pin: Pin, earlier: Columns, present: Columns) -> Positions | None:
    """Match rows by the columns of both datasets; None if these leave it open which row is in which set."""
    common = sorted(set(earlier.names) & set(present.names))
    if len(earlier) == len(present) and earlier.target == present.target:
        ours, theirs = (one.digests(common, one.order) for one in (earlier, present))
        common = [key for key in common if ours[key].unordered == theirs[key].unordered]
    old, new = earlier.content(common)[earlier.order], present.content(common)
    members = np.unpackbits(pin.chosen, axis=1, count=len(old))
    patterns = np.unique(np.packbits(members.T, axis=1), axis=0, return_inverse=True)[1].ravel()
    if len(np.intersect1d(_mixed_groups(old, patterns), _mixed_groups(new, present.content(present.names)))):
        return None
    return positions_in(numbered(new), numbered(old))


def _mixed_groups(groups: Keys, details: Keys | Positions) -> Keys:
    """The groups whose rows differ in their details."""
    order = np.lexsort((details, groups))
    groups, details = groups[order], details[order]
    return np.unique(groups[1:][(groups[1:] == groups[:-1]) & (details[1:] != details[:-1])])


def _other_rows(pin: Pin, own: Pin, positions: Positions) -> list[str]:
    """Only another target explains other rows of one source: each dataset lacks the rows without its target."""
    gone = int(np.count_nonzero(positions < 0))
    new = len(own.keys) - (len(positions) - gone)
    is_same_source = len(pin.keys) + pin.dropped == len(own.keys) + own.dropped
    if not gone + new or (is_same_source and pin.target != own.target and gone <= own.dropped and new <= pin.dropped):
        return []
    counts = [f"{count} {text}" for count, text in ((gone, "gone or changed"), (new, "new or changed")) if count]
    return [f"it uses other rows ({', '.join(counts)})"]


def _other_source(pin: Pin, own: Pin) -> list[str]:
    before, now = (len(one.keys) + one.dropped for one in (pin, own))
    return [f"it uses other rows ({now} instead of {before})"] if before != now else []


def _changed_unordered(pin: Pin, own: Pin, shared: list[str]) -> list[str]:
    """Equally many rows that are not recognised: the cause is a changed value, unless all columns have changed."""
    changed = [key for key in shared if pin.columns[key].unordered != own.columns[key].unordered]
    is_comparable = (len(pin.keys), pin.target) == (len(own.keys), own.target) and len(pin.content) > 0
    if not is_comparable or 1 < len(changed) == len(shared):
        return []
    return [_other_values(own.columns[key]) for key in changed]


def _changed_columns(
    pin: Pin, present: Columns, shared: list[str], positions: Positions, earlier: Callable[[], Columns | None]
) -> Iterator[str]:
    is_found, pinned = positions >= 0, pin.columns
    if shared and not is_found.all():
        if (dataset := earlier()) is None:
            yield "the node cannot compare the values, because the earlier dataset has been replaced"
            return
        pinned = dataset.digests(shared, dataset.order[is_found])
    for key, digest in present.digests(shared, positions[is_found]).items():
        if not digest.agrees_with(pinned[key]):
            yield _other_values(digest)


def _other_values(column: ColumnDigest) -> str:
    return f"the column {column.name} has other values"
