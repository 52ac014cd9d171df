"""The user's choices for a drafted schema, which override the draft's heuristics."""

import csv
import io
from collections.abc import Callable
from dataclasses import dataclass, replace

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.values.cells import match_key
from bflnode.fl.tables.values.table import Column, Table


@dataclass(frozen=True, slots=True, kw_only=True)
class DraftOptions:
    """How to draft a schema.

    Attributes:
        regression: whether the target is a number; None infers it from the number of distinct values.
        time: the column with the follow-up time of survival data, whose target marks the event.
        columns: the input columns, in order; empty for all usable columns. An unusable one is an error.
        exclude: columns that are not inputs.
        numeric: inputs that are quantities, however few values they have.
        categorical: inputs that are categories, even if their values are numbers.
        for_analysis: list every level and class, even a rare one, and treat small integers as quantities.
        event: the target value that is the event, or the positive class; empty if it is evident from the values.
        reference: entries `COLUMN=LEVEL`, each of which makes the column a category with that level first.
        is_descriptive: whether the analysis fits no model, so that a target without `time` needs no event.
        for_trees: keep as many frequent levels as trees have bins. Other models would pay for them with privacy noise.
        fits: whether the task has room for a schema with these further levels. If not, the draft omits them.
    """

    regression: bool | None = None
    time: str = ""
    columns: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    numeric: tuple[str, ...] = ()
    categorical: tuple[str, ...] = ()
    for_analysis: bool = False
    event: str = ""
    reference: tuple[str, ...] = ()
    is_descriptive: bool = False
    for_trees: bool = False
    fits: Callable[[Schema], bool] | None = None

    def arguments(self) -> list[str]:
        """Return the options as arguments of `bflnode data schema`."""
        lists = ("columns", "exclude", "numeric", "categorical")
        valued = [("time", self.time), ("event", self.event), *((key, _joined(getattr(self, key))) for key in lists)]
        valued += [("reference", entry) for entry in self.reference]
        flags = {
            "--regression": self.regression,
            "--classification": self.regression is False,
            "--for-analysis": self.for_analysis,
            "--for-trees": self.for_trees,
        }
        words = [word for key, value in valued if value for word in (f"--{key}", value)]
        return [*words, *(flag for flag, is_set in flags.items() if is_set)]

    def reference_levels(self, table: Table) -> dict[str, str]:
        """Return the reference level of each column that has one, by the column's name in the table.

        Raises:
            DatasetError: an entry is malformed, names no column, or contradicts another.
        """
        levels: dict[str, str] = {}
        for entry in self.reference:
            # Both sides may contain the sign, as in age_group=>=65.
            splits = [(entry[:at].strip(), entry[at + 1 :].strip()) for at, sign in enumerate(entry) if sign == "="]
            name, level = next((pair for pair in splits if table.has(pair[0])), splits[0] if splits else ("", ""))
            if not name or not level:
                raise DatasetError(f"--reference {printable(entry)!r}: write COLUMN=LEVEL, such as arm=placebo")
            column = table.column(name)
            level = _label(column, level)
            if levels.setdefault(column.name, level) != level:
                raise DatasetError(f"{column.name!r} has two reference levels: give --reference once for each column")
        return levels

    def is_requested(self, name: str) -> bool:
        """Whether the user named this column as an input."""
        return name in self.columns or name in self.numeric or name in self.categorical

    def resolve(self, table: Table, target: str) -> "DraftOptions":
        """Return the options with each column spelt as in the table.

        Raises:
            DatasetError: a column does not exist, or has two roles.
        """
        columns, exclude, numeric, categorical = (
            tuple(dict.fromkeys(table.column(name).name for name in names))
            for names in (self.columns, self.exclude, self.numeric, self.categorical)
        )
        references = self.reference_levels(table)
        for name in references:
            if name in numeric:
                raise DatasetError(f"{name!r} cannot be numeric and have a reference level: name it only once")
            if columns and name not in columns:
                raise DatasetError(f"{name!r} has a reference level but is not an input: add it to --columns")
        categorical = tuple(dict.fromkeys((*categorical, *references)))
        time = self.time and table.column(self.time).name
        roles = {
            "the target": (table.column(target).name,) if target else (),
            "the survival time": (time,) if time else (),
            "an input": (*columns, *numeric, *categorical),
            "excluded": exclude,
            "the privacy unit": () if table.unit in exclude else (table.unit,),
        }
        seen: dict[str, str] = {}
        for role, names in roles.items():
            for name in names:
                if seen.setdefault(name, role) != role:
                    raise DatasetError(f"{name!r} cannot be both {seen[name]} and {role}: name it only once")
        for name in (*numeric, *categorical):
            if name in numeric and name in categorical:
                raise DatasetError(f"{name!r} cannot be both numeric and categorical: name it only once")
            if columns and name not in columns:
                raise DatasetError(f"{name!r} has a type but is not an input: add it to --columns")
        return replace(
            self,
            time=time,
            columns=columns,
            exclude=exclude,
            numeric=numeric,
            categorical=categorical,
            event=self.event and _label(table.column(target), self.event.strip()),
            reference=tuple(f"{name}={level}" for name, level in references.items()),
        )


def column_list(text: str) -> tuple[str, ...]:
    """Split a list of column names at commas; a name with a comma stands in double quotes, as in CSV."""
    rows = csv.reader(text.splitlines(), skipinitialspace=True)
    return tuple(name.strip() for row in rows for name in row if name.strip())


def _joined(names: tuple[str, ...]) -> str:
    text = io.StringIO()
    csv.writer(text, lineterminator="").writerow(names)
    return text.getvalue()


def _label(column: Column, value: str) -> str:
    """Translate a code of a statistics file to the value label that a draft uses for it."""
    labels = {match_key(code): str(label) for label, code in column.label_codes.items()}
    is_label = match_key(value) in map(match_key, labels.values())
    return value if is_label or column.texts is None else labels.get(match_key(value), value)


AUTOMATIC = DraftOptions()
"""Every choice is inferred from the table."""
