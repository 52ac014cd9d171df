"""What a release hashed, signed, sent and stored is read and written the same way: see its `formats.json`."""

from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest

from .comparison import changes
from .formats import Description, describe_formats, format_changes
from .promises import DELETED_CONSTANTS, promised_formats, stored, version_counters
from .released import RELEASES


@pytest.fixture(scope="module")
def present() -> Description:
    return describe_formats()


@pytest.fixture(scope="module", params=RELEASES)
def released(request: pytest.FixtureRequest, present: Description) -> Description:
    return promised_formats(request.param, present["constants"])


def test_released_formats_are_as_they_were(released: Description, present: Description) -> None:
    # Whoever has to change one of these gives the new meaning a new name, number or edition.
    assert format_changes(released, present) == {}


def extend_constant(formats: Description, name: str, text: str) -> None:
    formats["constants"][name] += text


def rename(values: dict[str, Any], old: str, new: str) -> None:
    values[new] = values.pop(old)


PLANTED: dict[str, tuple[Callable[[Description], object], str]] = {
    "a member more in Fault": (
        lambda formats: formats["enums"]["Fault"].update(LAZY=4),
        "/enums/Fault/LAZY",
    ),
    "a wider bound": (
        lambda formats: formats["records"]["TaskRegister"][1].update(kind="integer from 0 to 9223372036854775807"),
        "/records/TaskRegister/1/kind",
    ),
    "a reordered field": (
        lambda formats: formats["records"]["Participant"].reverse(),
        "/records/Participant/0/name",
    ),
    "a renamed hash tag": (
        lambda formats: rename(formats["tags"], "tagged_hash txid", "tagged_hash transaction"),
        "/tags/tagged_hash txid",
    ),
    "a changed constant": (
        lambda formats: extend_constant(formats, "SLASHED_PARTS", "4"),
        "/constants/SLASHED_PARTS",
    ),
    "one of two namesakes changed": (
        lambda formats: extend_constant(formats, "MAGIC", "2"),
        "/constants/MAGIC",
    ),
    "a field more in a closed record": (
        lambda formats: formats["records"]["Header"].append({"name": "blobs", "kind": "32 bytes", "default": "b''"}),
        "/records/Header/13",
    ),
    "a field without a default in an open record": (
        lambda formats: formats["records"]["Account"].append({"name": "x", "kind": "bool"}),
        "/records/Account/",
    ),
    "a field more in a transaction": (
        lambda formats: formats["records"]["TaskRegister"].append({"name": "x", "default": "0"}),
        "/records/TaskRegister/",
    ),
    "an old kind more in a set": (
        lambda formats: add_free_kind(formats, "TRANSFER"),
        "/constants/FREE_KINDS",
    ),
}


def add_free_kind(formats: Description, name: str) -> None:
    extend_constant(formats, "FREE_KINDS", f", Kind.{name}")


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(name: str, released: Description) -> None:
    plant, path = PLANTED[name]
    changed = deepcopy(released)

    plant(changed)

    assert any(found.startswith(path) for found in format_changes(released, changed))


def test_open_record_may_grow_by_a_default(released: Description) -> None:
    changed = deepcopy(released)
    changed["records"]["Task"].append({"name": "terms", "kind": "32 bytes or nothing", "default": ""})
    changed["transactions"]["99"] = {"name": "GREET"}
    changed["enums"]["Kind"]["GREET"] = 99
    add_free_kind(changed, "GREET")
    extend_constant(changed, "MAGIC", " | 'of a new file'")

    assert format_changes(released, changed) == {}


def test_only_values_that_mean_the_latest_version_follow_it_and_only_upwards() -> None:
    newest = stored(RELEASES[-1], "formats")

    def moved(version: int) -> set[str]:
        today = dict.fromkeys(version_counters(newest["constants"]), str(version))
        found = changes(newest, promised_formats(RELEASES[-1], today), lambda _path, _value: False)
        return {path for path, _ in found} - {f"/constants/{name}" for name in DELETED_CONSTANTS}

    assert moved(1) == set()
    assert moved(99) == {
        "/constants/LATEST_EDITION",
        "/constants/LATEST_VERSION",
        "/constants/PROTOCOL_VERSION",
        "/constants/OLDEST_PROTOCOL_VERSION",
        "/records/Genesis/11/kind",
        "/records/Edition/0/kind",
        "/records/Origin/3/kind",
        "/records/SumTerms/7/kind",
    }
