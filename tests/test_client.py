"""What a program does with `bflnode.client`: a live node, its home afterwards, and an experiment answer alike."""

import tarfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
import trio

from bflnode.client import Learned, Measured, RoundPayout, SettledRound, column, connect, read_runs
from bflnode.node.api.errors import InspectionError, RpcError, UnreachableError
from bflnode.node.rpc import server as rpc
from tests.answer_types import faults
from tests.consensus.harness import learned
from tests.node.nodes import opened
from tests.node.stored_homes import home_of

FROZEN = Path(__file__).parent / "compat" / "frozen" / "1"
"""What a real network and an experiment have stored."""


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("stored")
    for kind in ("demo", "experiment"):
        with tarfile.open(FROZEN / f"{kind}.tar.xz") as files:
            files.extractall(folder)
    return folder


def earned(source: Learned) -> dict[str, int]:
    """A program that doesn't care what it reads."""
    found: dict[str, int] = {}
    for row in source.payouts():
        found[row["account"]] = found.get(row["account"], 0) + row["net"] + row["aggregator_income"]
    return found


def test_rounds_accuracies_and_rewards_of_a_home_take_a_line_each(stored: Path) -> None:
    with connect(stored / "node0") as node:
        assert [(line["number"], line["status"]) for line in node.rounds()] == [(n, "settled") for n in (1, 2, 3)]
        accuracies = column(node.journal(), "control_accuracy")
        own = node.status()["account"]
        payouts, rewards = node.payouts(own[:8]), [node.rewards(number) for number in (1, 2, 3)]

    np.testing.assert_allclose(accuracies, [0.821, 0.893, 0.964, np.nan], atol=1e-3)
    clients = [next(client for client in reward["clients"] if client["account"] == own) for reward in rewards]
    assert [row["net"] for row in payouts] == [client["net"] for client in clients]


def test_all_that_a_round_pays_is_in_its_payouts(stored: Path) -> None:
    with connect(stored / "node0") as node:
        assert sum(earned(node).values()) == sum(line["reward"] for line in node.rounds())


def test_a_run_of_an_experiment_is_read_as_a_node_is(stored: Path) -> None:
    first, *_ = read_runs(stored / "results")
    means, own = first.journal(), first.journal(client=1)

    assert list(faults([*means, *own], list[Measured])) == []
    assert [entry["number"] for entry in own] == [entry["number"] for entry in means] == [1, 2, 3, 4, 5]
    assert earned(first)["1"] == sum(row["net"] + row["aggregator_income"] for row in first.payouts("1"))


def test_a_round_that_cant_come_isnt_waited_for(stored: Path) -> None:
    with connect(stored / "node0") as node:
        assert node.wait_for_round(3)["status"] == "settled"
        with pytest.raises(UnreachableError, match="learning round 4 isn't over, and this node is stopped"):
            node.wait_for_round(4)
        with pytest.raises(InspectionError, match="task digits has no learning round 6, since it ends with round 5"):
            node.wait_for_round(6)


async def test_a_live_node_answers_as_its_home_does_when_it_has_stopped(tmp_path: Path, monkeypatch) -> None:
    harness = learned(actors=4, rounds=3)

    def ask(where: str | Path) -> tuple[SettledRound, list[RoundPayout]]:
        with connect(where) as node:
            return node.wait_for_round(1), node.payouts()

    def wait_in_vain(url: str) -> None:
        with connect(url) as node:
            with pytest.raises(TimeoutError, match=r"learning round 2 of task .* isn't over after 0 s"):
                node.wait_for_round(2, timeout_s=0)
            with pytest.raises(RpcError, match=r"no learning round 4, since it ends with round 3\..* a round up to 3"):
                node.wait_for_round(4)

    home = home_of(tmp_path / "home", harness)
    monkeypatch.setenv("BFLNODE_RPC_TOKEN_FILE", str(home.rpc_token_file))
    async with opened([home]) as [node], trio.open_nursery() as nursery:
        url: str = await nursery.start(rpc.serve, node)
        live = await trio.to_thread.run_sync(ask, url)
        await trio.to_thread.run_sync(wait_in_vain, url)
        nursery.cancel_scope.cancel()

    assert len(live[1]) == 4
    assert ask(home.root) == live
