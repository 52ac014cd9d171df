"""The rounds, the privacy budget and the size limits of a `gam` task."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from bflnode.fl.tables.schemas.schema import Schema

METHOD = "gam"
"""The value of `SumTask.method`."""

DEFAULT_ROUNDS = 10
"""More rounds gain little, because each round's sums then have more noise."""

MIN_ROUNDS = 7
"""One round of counts, three that fit the curves, two that also fit the pairs, and one that calibrates."""

MAX_ROUNDS = 50
"""Further rounds only divide the same privacy budget more finely."""

FIRST_SHARE = 0.06
"""Round 1's part of the privacy budget. Its counts only shape the basis functions and the starting point."""

LAST_SHARE = 0.12
"""The last round's part. With five sites at epsilon 2, it measures 500 events with a standard error of 3 %."""

MAX_COLUMNS, MAX_LEVELS = 500, 500
"""Columns of a table, and levels of one column: as many as Newton's method takes."""

MAX_INPUTS = 2000
"""Encoded inputs. A model file has 64 values for each input and score, which is 10 MB with 20 classes."""

MAX_LENGTH = 2**17
"""Values in a site's vector, which then has 1 MiB."""


def budget_share(number: int, rounds: int) -> float:
    """Round `number`'s part of the task's privacy loss mu².

    The parts also add up to 1 for fewer than `MIN_ROUNDS`, which a task on the chain may state.
    """
    gradient_rounds = rounds - 2
    if gradient_rounds < 1:
        return 1 / max(rounds, 1)
    if number == 1:
        return FIRST_SHARE
    if number >= rounds:
        return LAST_SHARE
    return (1 - FIRST_SHARE - LAST_SHARE) / gradient_rounds


def size_error(schema: "Schema") -> str:
    """The limit that a table exceeds, and the remedy; empty if it fits."""
    from bflnode.fl.models.gam import MAX_CLASSES

    from .design import Design

    design = Design.of(schema)
    limits = (
        (design.classes, MAX_CLASSES, "classes", "merge some classes"),
        (len(design.columns), MAX_COLUMNS, "columns", "remove some from the schema"),
        (max(column.levels for column in design.columns), MAX_LEVELS, "levels in a column", "merge its rare levels"),
        (schema.features, MAX_INPUTS, "encoded inputs", "remove columns from the schema, or merge rare levels"),
        (design.length, MAX_LENGTH, "sums per round", "remove columns from the schema, or merge classes"),
    )
    for size, limit, name, remedy in limits:
        if size > limit:
            return f"gam takes at most {limit:,} {name}, not {size:,}: {remedy}"
    return ""
