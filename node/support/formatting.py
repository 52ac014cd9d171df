"""Amounts, ids, percentages and times as people read and write them."""

import re
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from bflnode.consensus.codec.types import MAX_SUPPLY, TOKEN, Amount

DECIMALS = 6
"""Decimals of a token: one micro-token is the least amount."""

MAX_DIGITS = len(str(MAX_SUPPLY // TOKEN))
"""Most digits before the point."""

SHORT_ID = 12
"""Digits of an id in tables: enough to tell thousands apart, and commands take them as they are."""

MIN_PREFIX = 4
"""Fewest digits of an abbreviated id: fewer are a typing mistake."""

SHOWN_CLASSES = 20
"""Classes in one line of text; a task may have 1,000."""


def tokens_text(amount: Amount) -> str:
    """An amount in tokens and in micro-tokens."""
    return f"{plain_tokens(amount)} tokens ({amount} micro-tokens)"


def plain_tokens(amount: Amount) -> str:
    """An amount in tokens, with all decimals, without a unit."""
    return f"{amount // TOKEN}.{amount % TOKEN:0{DECIMALS}d}"


def parse_tokens(text: str) -> Amount:
    """Read an amount in tokens, exactly.

    Raises:
        ValueError: with what is wrong, in words for a person.
    """
    whole, point, fraction = text.partition(".")
    if not (whole + fraction).isascii() or not (whole + fraction).isdigit() or (point and not fraction):
        raise ValueError(f"{text!r} is not an amount of tokens: write one like 2 or 0.25")
    if len(fraction) > DECIMALS:
        raise ValueError(f"{text!r} has {len(fraction)} decimals: a token has only {DECIMALS}")
    if len(whole) > MAX_DIGITS:
        raise ValueError(
            f"{text[:40]!r} exceeds the maximum supply: no chain has over {plain_tokens(MAX_SUPPLY)} tokens"
        )
    return int(whole or "0") * TOKEN + int(fraction.ljust(DECIMALS, "0"))


def short(identifier: str | None) -> str:
    """The first digits of an id."""
    return "-" if identifier is None else identifier[:SHORT_ID]


def hex_digits(reference: str) -> str:
    """A typed id, hash or prefix in lower case, without a `0x` before its digits. Other text only loses its case."""
    return re.sub(r"^0x(?=[0-9a-f])", "", reference.strip().lower())


def task_label(name: str, identifier: str) -> str:
    """A task's name and short id, where its number is unknown. Commands accept this text too."""
    return f"{name} ({short(identifier)})"


def task_title(number: int, name: str) -> str:
    """A task as all screens name it after the word "task", such as `1 (digits)`. Commands accept this text too."""
    return f"{number} ({name})"


def title_of_task_in(record: Mapping[str, Any]) -> str:
    """The title of the task that a round, model or other record belongs to."""
    name = record["task_name"] if "task_name" in record else record["name"]
    return task_title(record["task_number"], name)


def percent(fraction: float | None) -> str:
    """An accuracy."""
    return "-" if fraction is None else f"{100 * fraction:.1f} %"


def listed(parts: Sequence[object]) -> str:
    """Names or numbers in a sentence; there is one at least."""
    *others, last = map(str, parts)
    return f"{', '.join(others)} and {last}" if others else last


def natural_order(name: str) -> str:
    """A sort key that puts node2 before node10."""
    return re.sub(r"\d+", lambda digits: digits[0].zfill(12), name.casefold())


def moment(time_ms: int | None) -> str:
    """A time in UTC."""
    if time_ms is None:
        return "-"
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def duration(milliseconds: int) -> str:
    """A length of time."""
    seconds = milliseconds / 1000
    if seconds < 120:
        return f"{seconds:.1f} s"
    if seconds < 7200:
        return f"{seconds / 60:.1f} min"
    return f"{seconds / 3600:.1f} h" if seconds < 172_800 else f"{seconds / 86_400:.1f} days"


def split_credentials(url: str) -> tuple[str, str]:
    """The `user:password` of a URL as written, and the URL without it. A password may contain `@` and `/`."""
    scheme = found[0] if (found := re.match(r"\w+://", url)) else ""
    credentials, _, address = url.removeprefix(scheme).rpartition("@")
    return credentials, scheme + address


def without_password(url: str) -> str:
    """A URL for messages, without its `user:password@`."""
    return split_credentials(url)[1]


def printable(value: object) -> str:
    """A value as text that cannot control a terminal, forge a log line or break XML: names come from other people."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if (text := str(value)).isprintable():
        return text
    return "".join(character if character.isprintable() or _is_spacing(character) else "?" for character in text)


def _is_spacing(character: str) -> bool:
    """Whether it is a space such as the no-break space, or a joiner that Persian and Indic spelling need."""
    return unicodedata.category(character) == "Zs" or character in "\u200c\u200d"


def size_text(size_bytes: int) -> str:
    """A size on disk."""
    size = float(size_bytes)
    for unit in ("bytes", "KiB", "MiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "bytes" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} GiB"


def class_list(names: Sequence[str]) -> str:
    """The first classes, and the number of the others."""
    more = f" and {len(names) - SHOWN_CLASSES} more (--json lists all)" if len(names) > SHOWN_CLASSES else ""
    return ", ".join(names[:SHOWN_CLASSES]) + more


def fact_lines(pairs: Iterable[tuple[str, object]]) -> list[str]:
    """Names and values in two aligned columns."""
    known = [(printable(name), printable(value)) for name, value in pairs]
    width = max((len(name) for name, _ in known), default=0)
    return [f"{name:<{width}}  {value}" for name, value in known]
