"""The stored descriptions of each release, and the two rules by which a released value may differ today.

1. Values that mean "the latest version" rise with that version.
2. Where two releases give a constant different values, only one can hold: that of the newer release.

Neither rule allows a removal, and no name is exempt.
"""

import json
import re
from collections.abc import Sequence
from copy import deepcopy
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any

from .formats import LATEST_EDITION, Description, member_at, spelling
from .released import RELEASES


def description_file(commit: str, name: str) -> Path:
    """The file that `describe` writes for a release; `name` is "formats" or "surface"."""
    return Path(__file__).with_name("releases") / commit / f"{name}.json"


@cache
def stored(commit: str, name: str) -> Description:
    """A description as the release's own code produced it."""
    found: Description = json.loads(description_file(commit, name).read_text(encoding="utf-8"))
    return found


def promised(commit: str, name: str) -> Description:
    """The description of a release that today's code has to match."""
    later = [stored(other, name) for other in RELEASES[RELEASES.index(commit) + 1 :]]
    expected = with_newer_constants(stored(commit, name), later)
    constants = stored(commit, "formats")["constants"]
    return with_latest_versions(expected, constants, {path: member_at(path) for path in version_counters(constants)})


def with_newer_constants(released: Description, later: Sequence[Description]) -> Description:
    """A description whose constants have the value of the newest release that has them."""
    expected = deepcopy(released)
    for newer, section in product(later, ("python", "constants")):
        for path, value in released.get(section, {}).items():
            if isinstance(value, str) and isinstance(newer[section].get(path), str):
                expected[section][path] = newer[section][path]
    return expected


def version_counters(constants: Description) -> list[str]:
    """Constants that are the upper end of a range of supported versions: `LATEST_X`, or `X` beside `OLDEST_X`."""
    return [path for path in constants if ".LATEST_" in path or ".OLDEST_".join(path.rsplit(".", 1)) in constants]


def with_latest_versions(released: Description, constants: Description, today: dict[str, int]) -> Description:
    """A description whose version counters have risen, and with them the bounds and defaults that follow them.

    Args:
        released: formats or surface.
        constants: the format constants of the same release.
        today: the current value of each version counter. A counter that has fallen keeps its released value.
    """
    risen = {path: str(max(int(constants[path]), value)) for path, value in today.items()}
    followers = {
        spelling(LATEST_EDITION, risen): r"(\b|_)[Ee]dition(/|$)",
        "consensus.chain.sum_terms.LATEST_VERSION": r"\.SumTerms/version/kind$|\.sum_terms\.LATEST_VERSION$",
    }

    def follow(value: Any, place: str) -> Any:
        if isinstance(value, dict):
            return {key: follow(item, f"{place}/{value.get('name', '')}/{key}") for key, item in value.items()}
        if isinstance(value, list):
            return [follow(item, place) for item in value]
        counter = next((path for path, pattern in followers.items() if re.search(pattern, place)), None)
        if counter not in risen:
            return value
        old, new = constants[counter], risen[counter]
        if isinstance(value, str):
            return re.sub(rf"( to | = ){old}$", rf"\g<1>{new}", value)
        return int(new) if value == int(old) else value

    expected: Description = follow(released, "")
    if "constants" in expected:
        expected["constants"] |= risen
    return expected
