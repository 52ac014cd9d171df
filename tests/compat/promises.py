"""The stored descriptions of each release, and the two rules by which a released format may differ today.

1. Values that mean "the latest version" rise with that version.
2. Where two releases give a constant different values, only one can hold: that of the newer release.
"""

import json
import re
from copy import deepcopy
from functools import cache
from pathlib import Path

from .formats import Description
from .released import RELEASES

DELETED_CONSTANTS = frozenset({"CERTIFICATES_VERSION"})
"""Released constants that the product no longer has. None of them decided a stored or sent byte."""

BOUNDED_FIELDS = {
    "LATEST_EDITION": (("Genesis", "edition"), ("Edition", "number"), ("Origin", "first_edition")),
    "LATEST_VERSION": (("SumTerms", "version"),),
}
"""The records' fields whose upper bound is a version counter."""


def description_file(commit: str, name: str) -> Path:
    """The file that `describe` writes for a release; `name` is "formats", "answers" or "names"."""
    return Path(__file__).with_name("releases") / commit / f"{name}.json"


@cache
def stored(commit: str, name: str) -> Description:
    """A description as the release's own code produced it."""
    found: Description = json.loads(description_file(commit, name).read_text(encoding="utf-8"))
    return found


def promised_formats(commit: str, today: dict[str, str]) -> Description:
    """The formats of a release that code with the constants `today` has to match."""
    expected = deepcopy(stored(commit, "formats"))
    released = expected["constants"]
    constants = {name: text for name, text in released.items() if name not in DELETED_CONSTANTS}
    for later in RELEASES[RELEASES.index(commit) + 1 :]:
        constants |= {name: text for name, text in stored(later, "formats")["constants"].items() if name in constants}
    for counter in version_counters(released):
        constants[counter] = str(max(int(constants[counter]), int(today[counter])))
        for record, name in BOUNDED_FIELDS.get(counter, ()):
            for field in expected["records"].get(record, ()):
                if field["name"] == name:
                    field["kind"] = re.sub(rf" to {released[counter]}$", f" to {constants[counter]}", field["kind"])
    return expected | {"constants": constants}


def version_counters(constants: dict[str, str]) -> list[str]:
    """Constants that are an end of a range of supported versions: `LATEST_X`, and both ends for the protocol."""
    return [name for name in constants if name.startswith("LATEST_") or name.endswith("PROTOCOL_VERSION")]
