"""The one comparison of an import with what the site had and declared.

An import stops if it loses a filter, a withdrawal, a class or many records, or changes many known values. Each change
has a name, and the owner confirms it by that name, so that confirming one never confirms another.
"""

import shlex
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from bflnode.fl.data.class_names import number_of
from bflnode.fl.data.samples import Shard, printable
from bflnode.fl.linkage.people import People
from bflnode.fl.tables.checks.kept_values import new_kept_values
from bflnode.fl.tables.schemas.findings import rows_text
from bflnode.fl.tables.schemas.stored_mapping import filtered_columns
from bflnode.fl.tables.values.table import name_key
from bflnode.fl.tables.views.export_changes import ExportChanges, exceeds_corrections, export_changes, newly_filtered
from bflnode.node.config.home import HomeError
from bflnode.node.ingest.replacement import Replacement
from bflnode.node.privacy.datasets.row_filters import load_filters
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.datasets.withdrawal import check_numbering
from bflnode.node.privacy.datasets.withdrawal_checks import finds_all_withdrawn, withdrawals

WITHDRAWALS = "withdrawals"
"""The name of the change by which people who have withdrawn may return."""

_Change = tuple[str, str]
"""A change's name, and a clause that describes it."""


class UnconfirmedChangesError(HomeError):
    """An operation would make changes that the owner has not confirmed. `options` are the words that confirm them."""

    def __init__(self, changes: Mapping[str, str], subject: str) -> None:
        self.options = [word for name in changes for word in ("--confirm", name)]
        self.description = f"{subject}, because {'; and because '.join(changes.values())}"
        super().__init__(f"{self.description}. If that is intended, add {shlex.join(self.options)}")


@dataclass(frozen=True, slots=True)
class ImportComparison:
    """An import that has been read, and is not stored yet.

    Attributes:
        store: the home's datasets.
        name: under which it is stored.
        replacement: has the earlier export, which may be another dataset's.
        confirmed: the names of the changes that the owner has confirmed.
    """

    store: DatasetStore
    name: str
    replacement: Replacement
    confirmed: Collection[str] = ()

    def require_confirmation(self, new: People, budget: str = "") -> list[str]:
        """Raise `UnconfirmedChangesError` unless all changes are confirmed; return warnings of needless confirmations.

        `new` has the `DatasetStore.comparable` dataset, or none for a folder. `budget` is that of its policy.
        """
        export = self._export_changes(new.shard)
        changes = dict(self._slipped_filters(new.shard, export)) | dict(self._lost_filters(new))
        if new.shard is not None:
            changes.update(self._lost_withdrawals(new, budget, export))
            changes.update(self._lost_classes(new.shard))
        if export is not None:
            changes.update(self._changed_records(export))
        if unconfirmed := {name: text for name, text in changes.items() if name not in self.confirmed}:
            raise UnconfirmedChangesError(unconfirmed, f"dataset {self.name} is not imported")
        unused = [name for name in self.confirmed if name not in changes]
        return [f"--confirm {printable(name)} has no effect: the import makes no such change" for name in unused]

    def table_changes(self, stored: Shard | None) -> ExportChanges | None:
        """The differences of the newly stored dataset from the earlier export; None unless both are tables."""
        return self._export_changes(self.store.comparable(stored)) if stored is not None and stored.schema else None

    def _export_changes(self, dataset: Shard | None) -> ExportChanges | None:
        earlier = self.replacement.earlier
        if earlier is None or dataset is None:
            return None
        if earlier.is_table and not self.store.has_own_keys(earlier.split):  # its persons cannot be recognised
            earlier = replace(earlier, unit="")
        return export_changes(self.store.comparable(earlier), dataset)

    @property
    def _replaced(self) -> Shard | None:
        """The earlier export, unless it stays in the home under its own name."""
        return self.replacement.earlier if self.replacement.name == self.name else None

    def _lost_filters(self, new: People) -> Iterator[_Change]:
        """A name keeps its filters. A new dataset also needs those of the others whose columns its file has.

        A rule can also stay and yet miss its rows, if its column has new codes.
        """
        earlier, filters = self.replacement.earlier, load_filters(self.store.home)
        if earlier is not None:
            filters[self.replacement.name] = filtered_columns(earlier.answers)
        rules = filtered_columns(new.shard.answers if new.shard else b"")
        kept, known = set(map(name_key, rules)), set[str]()
        for other, columns in filters.items():
            known.update(map(name_key, columns))
            for column in columns:
                has_column = self._replaced is None and new.table is not None and new.table.has(column)
                if (other == self.name or has_column) and name_key(column) not in kept:
                    text = f"dataset {other} left out rows by {column}, and this import would keep them"
                    yield f"filter:{column}", f"{text} (give it a column mapping with that `leave_out` rule)"
        before, now = (shard.kept_values if shard else b"" for shard in (earlier, new.shard))
        for column, values in new_kept_values(before, now, [one for one in rules if name_key(one) in known]):
            example = f", such as {values[0]!r}," if values else ""
            text = f"rows with an unexpected value of {column}{example} would be kept"
            yield f"filter:{column}", f"{text} (add the values that mean no to its `leave_out` rule)"

    def _slipped_filters(self, dataset: Shard | None, export: ExportChanges | None) -> Iterator[_Change]:
        """Only the number of the rows that were left out is stored, which shows how many of them pass at least."""
        if self._replaced is None or dataset is None or export is None or not export.new:
            return
        before = self.store.comparable(self._replaced)
        newly = newly_filtered(before, dataset)
        # Version 0.13.0 stored no number. If a column has slipped, as many rows pass as are newly left out.
        is_unrecorded = not (before.filtered or before.kept_values) and bool(filtered_columns(before.answers))
        filtered = newly if is_unrecorded and dataset.kept_values else before.filtered
        if exceeds_corrections(passed := filtered - (dataset.filtered - newly), filtered):
            text = f"at least {passed:,} of the {filtered:,} rows that were left out no longer match a rule"
            if is_unrecorded:
                text = f"{newly:,} of the {dataset.filtered:,} rows that are left out were kept before"
            for column in filtered_columns(dataset.answers):
                yield f"filter:{column}", f"{text} (check the values of {column} against its `leave_out` rule)"

    def _lost_withdrawals(self, new: People, budget: str, export: ExportChanges | None) -> Iterator[_Change]:
        """Withdrawn people are left out by their identifiers, which a new encoding or numbering changes."""
        listed, replaced = withdrawals(self.store), self._replaced
        if not listed.people or new.shard is None:
            return
        affected = {name for change in listed.history for name in change.rows}
        has_known_column = name_key(new.shard.unit) in map(name_key, listed.columns)
        if not (self.name in affected or has_known_column) or not (new.shard.unit or replaced is None or replaced.unit):
            return
        numbering = check_numbering(self.store, new, budget)
        is_renamed = export is not None and export.renamed_rows > 0
        is_continued = export is not None and export.known > export.gone and not export.obstacle
        is_foreign = bool(numbering.foreign or numbering.conflicting) and not is_continued
        if (is_renamed or is_foreign or not new.shard.unit) and not finds_all_withdrawn(self.store, new):
            text = "its identifiers are not those of the earlier exports, so people who have withdrawn may return"
            yield WITHDRAWALS, f"{text} (check --unit, and the `encoding` in the column mapping file)"

    def _lost_classes(self, dataset: Shard) -> Iterator[_Change]:
        before = self._replaced
        if before is None or before.is_table or dataset.is_table or before.schema != dataset.schema:
            return
        present = _present_classes(dataset)
        for name in _present_classes(before):
            if number_of(name, present) is None:
                yield f"class:{name}", f"the class {name!r} would be lost"

    def _changed_records(self, export: ExportChanges) -> Iterator[_Change]:
        if self._replaced is not None and exceeds_corrections(export.lost_rows, export.rows):
            text = f"{export.lost_rows:,} of its {export.rows:,} records would be lost"
            if export.renamed_rows > export.lost_rows / 2:
                text += " or get other identifiers (check the `encoding` in the column mapping file)"
            yield "records", text + (" or changed" if export.obstacle else "")
        known = "persons" if self.replacement.earlier and self.replacement.earlier.schema else "samples"
        for column, (earlier, later) in export.rewritten.items():
            text = f"{column} would change for {export.changed[column]:,} of {export.known:,} known {known}"
            yield f"values:{column}", f"{text}, such as from {earlier!r} to {later!r}"
        for column, rows in export.unmasked.items():
            if column not in export.rewritten:
                text = f"earlier missing value codes would be real values of {column} in {rows_text(rows)}"
                yield f"values:{column}", f"{text} (give them a `missing` or `value` line in the column mapping file)"


def _present_classes(dataset: Shard) -> tuple[str, ...]:
    counts = zip(dataset.train.class_names, dataset.train.histogram(), dataset.test.histogram(), strict=True)
    return tuple(name for name, train, test in counts if train or test)
