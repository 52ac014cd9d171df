"""Names of classes, as several people write them.

Here belongs which of a task's classes somebody means: labels are numbers, and everybody must mean the same by them.
"""

import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence

_UMLAUT = "\N{COMBINING DIAERESIS}"

_SPACES = str.maketrans("_-", "  ")

_ACCENT = re.compile("[\N{COMBINING GRAVE ACCENT}-\N{COMBINING LATIN SMALL LETTER X}]")
"""The marks of European scripts; in others a mark makes another letter."""


def number_of(name: str, class_names: Sequence[str]) -> int | None:
    """The label of the class that a name means.

    Returns:
        That of the same name, or else of the only one that differs in letter case, in spaces around it or in how
        accents are encoded, or else of the only one that is the same without accents or with umlauts written out, with
        `_` and `-` for spaces; None where there is none, or more than one.
    """
    if name in class_names:
        return class_names.index(name)
    for spellings in (_plain, _typed):
        own = spellings(name)
        same = [number for number, other in enumerate(class_names) if own & spellings(other)]
        if same:
            return same[0] if len(same) == 1 else None
    return None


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


def _plain(name: str) -> set[str]:
    return {unicodedata.normalize("NFC", unicodedata.normalize("NFC", name).strip().casefold())}


def _typed(name: str) -> set[str]:
    """How somebody types a name whose keyboard has no accents: vögel as vogel or voegel; and with other spaces."""
    letters = " ".join(unicodedata.normalize("NFD", name.casefold()).translate(_SPACES).split())
    return {_ACCENT.sub("", letters), _ACCENT.sub("", letters.replace(_UMLAUT, "e"))}
