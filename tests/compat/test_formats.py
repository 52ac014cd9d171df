"""What a release hashed, signed, sent and stored is read and written the same way: see its `formats.json`."""

from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest

from .comparison import changes
from .formats import LATEST_EDITION, Description, describe_formats, format_changes, spelling
from .promises import promised, stored, version_counters, with_latest_versions
from .released import FORMAT_3, RELEASES


@pytest.fixture(scope="module", params=RELEASES)
def released(request: pytest.FixtureRequest) -> Description:
    return promised(request.param, "formats")


def test_released_formats_are_as_they_were(released: Description) -> None:
    # Whoever has to change one of these gives the new meaning a new name, number or edition.
    assert format_changes(released, describe_formats(released)) == {}


def entry(section: Description, path: str) -> Any:
    return section[spelling(path, section)]


def extend_constant(formats: Description, path: str, text: str) -> None:
    formats["constants"][spelling(path, formats["constants"])] += text


def rename(values: dict[str, Any], old: str, new: str) -> None:
    values[new] = values.pop(old)


PLANTED: dict[str, tuple[Callable[[Description], object], str]] = {
    "a member more in Fault": (
        lambda formats: entry(formats["enums"], "consensus.transaction.Fault").update(LAZY=4),
        "/enums/consensus.transaction.Fault/LAZY",
    ),
    "a wider bound": (
        lambda formats: entry(formats["records"], "consensus.transaction.TaskRegister")[1].update(
            kind="integer from 0 to 9223372036854775807"
        ),
        "/records/consensus.transaction.TaskRegister/1/kind",
    ),
    "a reordered field": (
        lambda formats: entry(formats["records"], "consensus.task.Participant").reverse(),
        "/records/consensus.task.Participant/0/name",
    ),
    "a renamed hash tag": (
        lambda formats: rename(formats["tags"], "tagged_hash txid", "tagged_hash transaction"),
        "/tags/tagged_hash txid",
    ),
    "a changed constant": (
        lambda formats: extend_constant(formats, "consensus.staking.SLASHED_PARTS", "4"),
        "/constants/consensus.staking.SLASHED_PARTS",
    ),
    "a field more in a closed record": (
        lambda formats: entry(formats["records"], "consensus.block.Header").append(
            {"name": "blobs", "kind": "32 bytes", "default": "b''"}
        ),
        "/records/consensus.block.Header/13",
    ),
    "a field without a default in an open record": (
        lambda formats: entry(formats["records"], "consensus.tables.Account").append({"name": "x", "kind": "bool"}),
        "/records/consensus.tables.Account/",
    ),
    "a field more in a transaction": (
        lambda formats: entry(formats["records"], "consensus.transaction.TaskRegister").append(
            {"name": "x", "default": "0"}
        ),
        "/records/consensus.transaction.TaskRegister/",
    ),
    "an old kind more in a set": (
        lambda formats: add_free_kind(formats, "TRANSFER"),
        "/constants/consensus.transaction.FREE_KINDS",
    ),
}


def add_free_kind(formats: Description, name: str) -> None:
    extend_constant(formats, "consensus.transaction.FREE_KINDS", f", Kind.{name}")


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(name: str, released: Description) -> None:
    plant, path = PLANTED[name]
    _, section, subject, *_ = path.split("/")
    path = path if section == "tags" else path.replace(subject, spelling(subject, released[section]))
    changed = deepcopy(released)

    plant(changed)

    assert any(found.startswith(path) for found in format_changes(released, changed))


def test_open_record_may_grow_by_a_default(released: Description) -> None:
    changed = deepcopy(released)
    entry(changed["records"], "consensus.task.Task").append(
        {"name": "terms", "kind": "32 bytes or nothing", "default": ""}
    )
    changed["transactions"]["99"] = {"name": "GREET"}
    entry(changed["enums"], "consensus.transaction.Kind")["GREET"] = 99
    add_free_kind(changed, "GREET")

    assert format_changes(released, changed) == {}


def test_only_values_that_mean_the_latest_version_follow_it_and_only_upwards() -> None:
    release = stored(FORMAT_3, "formats") | stored(FORMAT_3, "surface")

    def moved(version: int) -> set[str]:
        today = dict.fromkeys(version_counters(release["constants"]), version)
        expected = with_latest_versions(release, release["constants"], today)
        return {path for path, _ in changes(release, expected, lambda _path, _value: False)}

    assert moved(2) == set()
    assert moved(9) == {
        f"/constants/{LATEST_EDITION}",
        "/constants/node.p2p.messages.PROTOCOL_VERSION",
        "/records/consensus.genesis.Genesis/11/kind",
        "/records/consensus.tables.Edition/0/kind",
        *(f"/python/node.testnets.{module}.TestnetOptions/()/edition" for module in ("folder", "homes")),
        *(
            f"/commands/bflnode testnet {verb}/options/--edition/{key}"
            for verb in ("init", "run")
            for key in ("default", "max")
        ),
    }
