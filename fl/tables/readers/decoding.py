"""Which encoding a text file has.

Marks and UTF-8 prove themselves. Code pages of Windows don't: the one is taken in which the file's words look like
words, and its owner is asked about one of them.
"""

import codecs
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate, pairwise
from json import detect_encoding
from pathlib import Path
from typing import BinaryIO

from bflnode.fl.tables.values.table import Doubt, Remarks, UnreadableTable, Vote

from .source import count_byte

BLOCK_SIZE = 2**20
"""Bytes that are looked at together."""

CODE_PAGES = ("cp1252", "cp1250", "cp1251")
"""Western, central European and Cyrillic Windows; where two fit, the first one."""

MAX_WORDS = 2000
"""Words whose plausibility in each code page is cached."""

MAX_ODD = 0.2
"""Share of words that may look odd in a code page: names have odd spellings."""

_WORD = re.compile(rb"[A-Za-z\x80-\x9f\xa1-\xff]+")
_SIGNS = "°²³€£§±½¼¾«»“”„‘’‚–—…®©·•"
_ADVICE = "save the file as 'CSV UTF-8', or name its encoding"


class EncodingError(UnreadableTable):
    """A file whose encoding its owner must name. `advice` completes the message."""

    def __init__(self, fault: str, file: BinaryIO) -> None:
        super().__init__(f"{fault}: {_ADVICE}")
        self._western = "latin-1" if _first_fault(file, "cp1252") else "cp1252"  # cp1252 lacks five bytes

    def advice(self, mapping_file: Path) -> str:
        """The message with the line to write, and its file."""
        return (
            f'{self}. For English or Western European text, write the line `encoding = "{self._western}"` into the '
            f"column mapping file, by default {mapping_file}. Central European text is usually cp1250, Cyrillic "
            "cp1251, Japanese cp932 and Chinese gb18030"
        )


def encoding_of(file: BinaryIO, given: str | None, remarks: Remarks, *, has_header: bool = False) -> str:
    """The encoding of a whole file, which is read once for this.

    Args:
        file: at its start; it is there again afterwards.
        given: by a person.
        remarks: get the question about a code page.
        has_header: whether the first line is known not to be a record.

    Raises:
        UnreadableTable: it is in no encoding that can be told, or not in the given one.
    """
    encoding = given or _marked(file.read(BLOCK_SIZE))
    try:
        codecs.lookup(encoding)
    except LookupError:
        raise UnreadableTable(f"{encoding!r} is not a known encoding: try utf-8 or cp1252") from None
    row = _first_fault(file, encoding)
    if row and (given or encoding != "utf-8"):
        raise EncodingError(f"row {row} isn't text in {encoding}", file)
    if row:
        encoding = _code_page(file, row, remarks, has_header=has_header)
    file.seek(0)
    # The mark at the start of a file isn't part of its first name.
    return "utf-8-sig" if codecs.lookup(encoding).name == "utf-8" else encoding


def _marked(start: bytes) -> str:
    """By its mark; without one, UTF-16 shows by the zeros beside its digits and separators."""
    if start.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return detect_encoding(start)
    first, second = start[0::2].count(0), start[1::2].count(0)
    if first + second > len(start) / 8:
        return "utf-16-be" if first > second else "utf-16-le"
    return "utf-8"


def _first_fault(file: BinaryIO, encoding: str) -> int:
    """The row that can't be decoded, or 0."""
    decoder = codecs.getincrementaldecoder(encoding)()
    file.seek(0)
    rows = 1
    while True:
        block = file.read(BLOCK_SIZE)
        try:
            decoder.decode(block, final=not block)
        except UnicodeError as error:
            return rows + block.count(b"\n", 0, getattr(error, "start", 0))
        if not block:
            return 0
        rows += count_byte(block, b"\n")


def _code_page(file: BinaryIO, row: int, remarks: Remarks, *, has_header: bool) -> str:
    """The code page in which the fewest words look odd; the owner is asked whether one of them is spelled right.

    `row` isn't text in UTF-8.
    """
    words: list[bytes] = []
    odd_words: dict[str, list[int]] = {page: [] for page in CODE_PAGES}
    word_count = in_utf8 = not_in_utf8 = fixed = 0
    for index, line in enumerate(_lines(file)):
        if line.isascii():
            continue
        found = [word for word in _WORD.findall(line) if not word.isascii()]
        words += found[: 100 - len(words)]
        word_count += len(found)
        for page, counts in odd_words.items():
            counts.append(sum(_is_odd(word.decode(page, "replace")) for word in found))
        is_utf8 = line.decode(errors="ignore").encode() == line
        in_utf8 += is_utf8
        not_in_utf8 += not is_utf8
        fixed += has_header and index == 0
    page = min(CODE_PAGES, key=lambda page: sum(odd_words[page]))
    margins = [*_margins(odd_words, page, fixed), *([not_in_utf8 - in_utf8] if in_utf8 else [])]
    if margins:
        remarks.structure.votes.append(Vote("encoding", "utf-8" if in_utf8 > not_in_utf8 else page, min(margins)))
    if sum(odd_words[page]) > MAX_ODD * word_count:
        raise EncodingError(f"row {row} isn't text in UTF-8, nor in a known code page", file)
    shown = max(words, key=len, default=b"\xa0").decode(page, "replace")
    remarks.doubts.append(
        Doubt(
            None, f"The file isn't in UTF-8. Is {shown!r} spelled correctly?", f'encoding = "{page}"  # or another one'
        )
    )
    return page


def _lines(file: BinaryIO) -> Iterator[bytes]:
    """The file's lines; those that a quoted cell spans count as one."""
    file.seek(0)
    parts, quotes = [], 0
    for block in file:
        for line in block.splitlines():
            parts.append(line)
            quotes += line.count(b'"')
            if quotes % 2 == 0:
                yield b" ".join(parts)
                parts.clear()
    yield from parts


def _margins(odd_words: Mapping[str, Sequence[int]], page: str, fixed: int) -> Iterator[int]:
    """For each code page that could replace `page`, how many lines must go; the first `fixed` lines cannot."""
    for rival in CODE_PAGES:
        leads = [theirs - ours for theirs, ours in zip(odd_words[rival], odd_words[page], strict=True)]
        needed = sum(leads) + (CODE_PAGES.index(page) <= CODE_PAGES.index(rival))
        for removed, lost in enumerate(accumulate(sorted(leads[fixed:], reverse=True)), 1):
            if lost >= needed:
                yield removed
                break


@lru_cache(MAX_WORDS * len(CODE_PAGES))
def _is_odd(word: str) -> bool:
    """Whether a word looks as if it had been decoded with the wrong code page."""
    core = word.strip(_SIGNS)
    foreign = [letter for letter in core if not letter.isascii()]
    if not foreign:
        return False
    is_cyrillic = any("\u0400" <= letter <= "\u04ff" for letter in foreign)
    return (
        not core.isalpha()
        or (is_cyrillic and len(foreign) < len(core))
        or (not is_cyrillic and len(core) > 2 and len(foreign) > 0.7 * len(core))
        or any(before.islower() and letter.isupper() and not letter.isascii() for before, letter in pairwise(core))
    )
