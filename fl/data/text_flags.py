"""Texts that an encoder does not see as they are written: the bits of `LabelledData.text_flags`, and their wording."""

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from .samples import read_npz

TextFlags = NDArray[np.uint8]
"""(texts,), each a sum of the following bits."""

TRUNCATED = 1
"""The text has more tokens than the encoder reads."""

UNREADABLE = 2
"""More than `MAX_UNKNOWN_SHARE` of the text is unknown tokens, or it has no token at all."""

MAX_UNKNOWN_SHARE = 1 / 3
"""A share of the characters in a text's tokens. An emoji or a foreign name in a sentence stays below it."""

MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"

_NOTES = {TRUNCATED: "the text is truncated", UNREADABLE: "much of the text is outside the encoder's vocabulary"}

_WARNINGS = {
    TRUNCATED: "are truncated at the encoder's token limit, so the model sees only their beginning: remove headers "
    "and boilerplate, or put the important part first",
    UNREADABLE: "consist largely of unknown tokens, which the model cannot tell apart: check the file's encoding, or "
    f"use a task with an encoder for their language, such as {MULTILINGUAL}",
}


def text_warnings(*parts: NDArray[Any] | None) -> list[str]:
    """Count the truncated and the unreadable texts of all parts together; None stands for data without flags."""
    known = [part for part in parts if part is not None]
    counts = {bit: sum(np.count_nonzero(part & bit) for part in known) for bit in _WARNINGS}
    return [f"{count} of {sum(map(len, known))} texts {_WARNINGS[bit]}" for bit, count in counts.items() if count]


def stored_text_warnings(path: Path) -> list[str]:
    """The `text_warnings` of a stored dataset, of which only the flags are read. Raises `DatasetError`."""
    return text_warnings(*read_npz(path, ("text_flags_train", "text_flags_test")).values())


def text_notes(flags: int) -> list[str]:
    """The notes for the prediction of one text."""
    return [note for bit, note in _NOTES.items() if flags & bit]
