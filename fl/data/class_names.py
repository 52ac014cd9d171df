"""Names of classes, as several people write them.

Here belongs which of a task's classes somebody means: labels are numbers, and everybody must mean the same by them.
"""

import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache

from bflnode.fl.support.characters import fold_case, normalise

_UMLAUT = "\N{COMBINING DIAERESIS}"

_MINUS = str.maketrans("\N{MINUS SIGN}\N{EN DASH}", "--")

_HYPHEN = re.compile(r"(?<=[^\s(\[=/:,<>+-])-(?=\w)| - ")
"""A hyphen that joins words. Any other is a sign, as in `-1`, `grade -1` and `HER2-`."""

_WHOLE = re.compile(r"([-+]?)([0-9]+)(?:\.0+|,0)?")
_SCIENTIFIC = re.compile(r"[-+]?[0-9]\.[0-9]+e\+0[0-9]")
"""The default format of `numpy.savetxt`."""

_ACCENT = re.compile("[\N{COMBINING GRAVE ACCENT}-\N{COMBINING LATIN SMALL LETTER X}]")
"""The marks of European scripts; in others a mark makes another letter."""


def number_of(name: str, class_names: Sequence[str]) -> int | None:
    """The label of the class that a name means.

    Returns:
        That of the same name, or else of the only one that differs in letter case, in spaces around it or in how
        accents or whole numbers are written, or else of the only one that is the same without accents or with umlauts
        written out, with `_` and `-` between words; None where there is none, or more than one. Signs always count.
    """
    if name in class_names:
        return class_names.index(name)
    for spellings, numbers in _indices(tuple(class_names)):
        if same := {number for spelling in spellings(name) for number in numbers.get(spelling, ())}:
            return same.pop() if len(same) == 1 else None
    return None


def label_key(name: str) -> str:
    """A label without letter case, surrounding spaces, Unicode variants and the notation of a whole number."""
    text = normalise("NFC", fold_case(normalise("NFC", name).strip())).translate(_MINUS)
    return whole_number(text) or text


def whole_number(text: str) -> str:
    """`1` for `1.0` or `+1`, with any minus sign and leading zeros; empty if the text is no whole number."""
    if _SCIENTIFIC.fullmatch(text):
        text = str(float(text))
    found = _WHOLE.fullmatch(text.translate(_MINUS))
    if found is None:
        return ""
    return f"-{found[2]}" if found[1] == "-" and found[2].strip("0") else found[2]


def unknown(names: Iterable[str], class_names: Sequence[str]) -> list[str]:
    """Those names that mean none of the classes, in their order."""
    return [name for name in names if number_of(name, class_names) is None]


def deciding_label(
    counts: Mapping[int, int], translate: Callable[[list[int]], Mapping[int, object] | None]
) -> int | None:
    """A label with a single record whose removal would change how other labels are translated; None if there is none.

    Differential privacy needs such data to be refused: one record must not change others.

    Args:
        counts: the number of records of each label that occurs.
        translate: the translation for data with exactly these labels (ascending); None if such data is refused.
    """
    whole = translate(sorted(counts))
    if whole is None or len(counts) < 2:
        return None
    for label in (label for label, count in counts.items() if count == 1):
        rest = translate(sorted(counts.keys() - {label})) or {}
        if any(whole[other] != translated for other, translated in rest.items()):
            return label
    return None


def in_ascii(name: str) -> str:
    """A name as the chain takes it, which still means the same class; letters that have no like in ASCII stay."""
    return _ACCENT.sub("", unicodedata.normalize("NFD", name.replace("ß", "ss")).replace(_UMLAUT, "e"))


@lru_cache(maxsize=16)
def _indices(class_names: tuple[str, ...]) -> Sequence[tuple[Callable[[str], set[str]], dict[str, list[int]]]]:
    """The classes by their spellings, for the strict and then the loose comparison."""
    indices = [(spellings, dict[str, list[int]]()) for spellings in (_plain, _typed)]
    for spellings, numbers in indices:
        for number, name in enumerate(class_names):
            for spelling in spellings(name):
                numbers.setdefault(spelling, []).append(number)
    return indices


def _plain(name: str) -> set[str]:
    return {label_key(name)}


def _typed(name: str) -> set[str]:
    """How somebody types a name whose keyboard has no accents: vögel as vogel or voegel; and with other spaces."""
    words = " ".join(unicodedata.normalize("NFD", name.casefold()).translate(_MINUS).replace("_", " ").split())
    letters = _HYPHEN.sub(" ", words)
    return {_ACCENT.sub("", letters), _ACCENT.sub("", letters.replace(_UMLAUT, "e"))}
