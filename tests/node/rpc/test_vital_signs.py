from collections.abc import Iterator
from pathlib import Path

import pytest
from prometheus_client.metrics_core import Metric

from bflnode.node.config.home import Home
from bflnode.node.rpc.vital_signs import basic_signs, recent_rounds, vital_signs
from bflnode.node.runtime.health.disk_use import disk_use
from tests.consensus.harness import Harness
from tests.node.nodes import opened
from tests.node.stored_homes import ABSENT, HONEST, UNAVAILABLE, faulty_round, home_of

ABSENT_VALIDATOR = 1
WINDOW = {"attendance_window": 10, "missed_to_jail": 8, "jail_ms": 60_000}


def values(metrics: Iterator[Metric]) -> dict[str, float]:
    """Each sample by its name and, where there is one, its label."""
    return {" ".join([one.name, *one.labels.values()]): one.value for metric in metrics for one in metric.samples}


async def signs(home: Home) -> dict[str, float]:
    async with opened([home]) as [node]:
        return values(vital_signs(node, disk_use(home)))


def missing(blocks: int) -> Harness:
    """A chain of four validators, of which one was in none of the last commits; a block takes ten seconds."""
    harness = Harness(actors=4, parameters=WINDOW, edition=4)
    harness.absent = frozenset({ABSENT_VALIDATOR})
    for _ in range(blocks + 1):  # a commit is in the next block
        harness.wait(10_000)
    return harness


async def test_who_misses_commits_sees_the_jail_come_nearer(tmp_path: Path) -> None:
    found = await signs(home_of(tmp_path / "home", missing(7), ABSENT_VALIDATOR))
    assert (found["bflnode_missed_commits"], found["bflnode_missed_commits_to_jail"]) == (7, 8)
    assert found["bflnode_absent_seconds_to_jail"] == 60
    assert found["bflnode_absent_seconds"] == 80
    assert (found["bflnode_standing active"], found["bflnode_standing jailed"]) == (1, 0)
    assert found["bflnode_stake_away_ratio"] == 0.25


async def test_offline_stake_during_a_halt_is_that_of_the_health_check(tmp_path: Path, monkeypatch) -> None:
    async with opened([home_of(tmp_path / "home", missing(7))]) as [node]:
        monkeypatch.setattr(node.watch, "_late_s", lambda now_s: 600.0)  # no peers, and no WAL to vote with
        found = values(vital_signs(node, {}))
        assert "with 0 % of the stake are voting" in " ".join(map(str, node.watch.look()))
    assert (found["bflnode_problem no-quorum"], found["bflnode_stake_away_ratio"]) == (1, 1)


async def test_a_jailed_validator_says_so(tmp_path: Path) -> None:
    found = await signs(home_of(tmp_path / "home", missing(9), ABSENT_VALIDATOR))
    assert (found["bflnode_standing active"], found["bflnode_standing jailed"]) == (0, 1)
    assert found["bflnode_slashed_microtokens"] == 0


async def test_who_signed_twice_sees_what_it_lost(tmp_path: Path) -> None:
    harness = Harness(actors=4)
    harness.block()
    lost = harness.stake(ABSENT_VALIDATOR).total // 2
    harness.block(harness.evidence(0, ABSENT_VALIDATOR))
    found = await signs(home_of(tmp_path / "home", harness, ABSENT_VALIDATOR))
    assert (found["bflnode_standing tombstoned"], found["bflnode_slashed_microtokens"]) == (1, lost)


async def test_a_node_alone_names_its_problem_and_its_disk(tmp_path: Path) -> None:
    home = home_of(tmp_path / "home", missing(1))
    found = await signs(home)
    assert (found["bflnode_ready"], found["bflnode_problem no-peers"], found["bflnode_problem disk"]) == (0, 1, 0)
    assert 0 < found["bflnode_disk_free_bytes"] < found["bflnode_disk_size_bytes"]
    assert 0 < found["bflnode_memory_available_bytes"] < found["bflnode_memory_size_bytes"]
    assert found["bflnode_home_bytes chain"] > 1_000
    assert found["bflnode_clock_offset_seconds"] == 0


async def test_others_than_the_owner_get_no_series_of_private_warnings(tmp_path: Path) -> None:
    async with opened([home_of(tmp_path / "home", missing(1))]) as [node]:
        found = values(basic_signs(node))
    assert found["bflnode_warning screened"] == 0
    assert found.keys().isdisjoint(f"bflnode_warning {cause}" for cause in ("labels", "recipe", "evaluation"))


@pytest.mark.parametrize(("actor", "included", "left_out"), [(HONEST[0], 2, 0), (ABSENT, 1, 1), (UNAVAILABLE, 1, 1)])
def test_learning_rounds_are_counted_by_how_they_ended(actor: int, included: int, left_out: int) -> None:
    harness = faulty_round()
    found = recent_rounds(harness.tree, harness.account(actor))
    assert found == {"included": included, "left_out": left_out, "void": 0}


def test_who_is_no_client_was_left_out_of_nothing() -> None:
    harness = missing(1)
    assert recent_rounds(harness.tree, harness.account(0)) == {"included": 0, "left_out": 0, "void": 0}
