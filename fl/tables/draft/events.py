"""Choose the event of survival data, or the positive class of a logistic regression, for a drafted schema.

The event is the schema's second class. It is taken from the values only where they leave no doubt.
"""

import math
import re
from collections.abc import Sequence
from shlex import quote

from bflnode.fl.data.samples import DatasetError, printable
from bflnode.fl.tables.schemas.columns import TargetClass, text_of
from bflnode.fl.tables.schemas.translation import NOTHING, class_finder
from bflnode.fl.tables.values.cells import match_key, name_words
from bflnode.fl.tables.values.numerals import number_in

NO_EVENT = "no event"
"""The name of the class that joins all other values of a target with more than two."""

_INDICATORS = (
    *(("0", "1"), ("-1", "1"), ("false", "true"), ("f", "t"), ("no", "yes"), ("n", "y"), ("n", "j"), ("-", "+")),
    *(("nein", "ja"), ("nee", "ja"), ("non", "oui"), ("no", "si"), ("no", "sí"), ("falsch", "wahr")),
)
"""Values that say no and yes to the column's name."""

_EVENT = re.compile(
    r"dead|deaths?|deceased|died|event|fail(?:ed|ure)?|relapsed?|recur\w*|progress(?:ed|ion)|tot|verstorben"
)
_NO_EVENT = re.compile(
    r"\w*censor\w*|cens|cnsr|zensiert|alive|living|surviv\w*|lebt|lebend|\w*free|neg|negative?|control|healthy|well"
    r"|benign|absent"
)
"""A word that outweighs an event word beside it, as in "event-free"."""

_NEGATIONS = frozenset({"no", "not", "non", "none", "without", "nein", "nicht", "kein", "keine"})

_CENSORING_NAME = re.compile(r"\w*(?:cens|cnsr|zens|alive|surviv|free)\w*|living|lebt|lebend|lost|no|not")
"""In a column with such a word in its name, 1 can mean censored, as in CDISC's CNSR."""


def with_named_event(target: str, classes: Sequence[TargetClass], event: str) -> tuple[TargetClass, TargetClass]:
    """Return a class for all other values, and the class that has `event` as a value or as its name.

    Raises:
        DatasetError: no class has that value, or the other classes are ranges that cannot be joined.
    """
    find = class_finder(tuple(classes))
    label = next((found for text in spellings(event) if (found := find(text)[0]) != NOTHING), None)
    if label is None:
        names = ", ".join(repr(one.name) for one in classes)
        raise DatasetError(f"{target} has no class {printable(event)!r}: give --event one of {names}")
    others = [one for index, one in enumerate(classes) if index != label]
    if len(others) == 1:
        return others[0], classes[label]
    if not all(one.values for one in others):
        raise DatasetError(f"--event needs two classes, but {target} is cut into {len(classes)}: give one --cut")
    return TargetClass(name=NO_EVENT, values=tuple(value for one in others for value in one.values)), classes[label]


def with_evident_event(
    target: str, classes: Sequence[TargetClass], *, is_survival: bool
) -> tuple[TargetClass, TargetClass]:
    """Return the two classes with the event second.

    Raises:
        DatasetError: there are more classes, or the event is not evident.
    """
    if len(classes) != 2:
        raise DatasetError(
            f"{target} has {len(classes)} classes, but survival data needs two, censored and event: name the event "
            f"with --event ({', '.join(repr(one.name) for one in classes)}), and all other values count as censored"
        )
    first, second = classes
    values = [one.values[0] if one.values else one.name for one in classes]
    may_be_reversed = is_survival and any(map(_CENSORING_NAME.fullmatch, name_words(target)))
    direction = _direction(first.name, second.name, may_be_reversed)
    direction = direction or _direction(values[0], values[1], may_be_reversed)
    if not direction and not first.values and not may_be_reversed:
        direction = 1  # the user's own threshold
    if direction:
        return (first, second) if direction > 0 else (second, first)
    role = "the event" if is_survival else "the positive class of a logistic regression"
    hint = " (R's survival package codes the event as 2, many codebooks as 1)" * (values == ["1", "2"])
    raise DatasetError(
        f"{target} has the classes {first.name!r} and {second.name!r}, and it is not evident which is {role}{hint}: "
        f"add --event {quote(first.name)} or --event {quote(second.name)}"
    )


def spellings(value: str) -> tuple[str, str]:
    """Return a typed value, and its form in a schema if it is a number such as 1.0."""
    number = number_in(value)
    return value, value if math.isnan(number) else text_of(number)


def _direction(first: str, second: str, may_be_reversed: bool) -> int:
    """Positive if the second value is evidently the event, negative if the first is, and otherwise 0."""
    pair = (match_key(first), match_key(second))
    if pair in _INDICATORS or pair[::-1] in _INDICATORS:
        return 0 if may_be_reversed else 1 if pair in _INDICATORS else -1
    if any(word.startswith("success") for word in pair):  # either a success or a failure may be the event
        return 0
    return _evidence(second, first) - _evidence(first, second)


def _evidence(value: str, other: str) -> int:
    words = set(name_words(value))
    if words & _NEGATIONS:
        # "No stroke" negates "stroke", but "non-fatal stroke" is an event itself.
        negated = words - _NEGATIONS - set(name_words(other))
        return -all(map(_EVENT.fullmatch, negated))
    return -1 if any(map(_NO_EVENT.fullmatch, words)) else int(any(map(_EVENT.fullmatch, words)))
