"""The user's choices for a drafted schema, which override the draft's heuristics."""

from dataclasses import dataclass, replace

from bflnode.fl.samples import DatasetError

from .table import Table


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
    """

    regression: bool | None = None
    time: str = ""
    columns: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    numeric: tuple[str, ...] = ()
    categorical: tuple[str, ...] = ()
    for_analysis: bool = False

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
        time = self.time and table.column(self.time).name
        roles = {
            "the target": (table.column(target).name,),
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
        return replace(self, time=time, columns=columns, exclude=exclude, numeric=numeric, categorical=categorical)


AUTOMATIC = DraftOptions()
"""Every choice is inferred from the table."""
