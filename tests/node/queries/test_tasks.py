"""What a chain says of published tasks, and what somebody who wants to publish one has to know."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds.publication import DOUBLES_EVERY, PUBLISHING_PRICE
from bflnode.node.api.errors import InspectionError
from bflnode.node.journal import Journal
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, accept, network, ordered, publish
from tests.consensus.harness import Harness, learned
from tests.node.stored_homes import home_of

CATS = "cnn/3x8x8/2"


@contextmanager
def inspector(root: Path, harness: Harness, actor: int = 0) -> Iterator[ChainQueries]:
    home = home_of(root / "home", harness, actor)
    with ChainStore.open(home.chain) as store:
        yield ChainQueries(
            Sources(store, store.load_state(), BlobStore(home.blobs), Journal(home.rounds), harness.account(actor))
        )


def test_a_task_without_participants_closes_when_the_time_for_approvals_ends(tmp_path: Path) -> None:
    harness = network()
    publish(harness)
    accept(harness)
    with inspector(tmp_path, harness) as asked:
        found = asked.task("order")
    assert found["closes_ms"] == harness.task.opened_ms + 7 * 24 * 3600 * 1000


def test_a_proposed_task_says_for_whose_acceptance_it_waits_and_how_long(tmp_path: Path) -> None:
    harness = network()
    publish(harness)
    accept(harness, 1)
    with inspector(tmp_path, harness) as asked:
        found = asked.task("order")
    stakes = [validator.stake for validator in harness.genesis.validators]
    assert found["status"] == "proposed"
    assert found["acceptance"] == {
        "accepted": [account_text(harness.account(1))],
        "awaited": [{"account": account_text(harness.account(actor)), "stake": stakes[actor]} for actor in (0, 2, 3)],
        "stake": stakes[1],
        "total_stake": sum(stakes),
    }
    assert found["closes_ms"] == harness.task.opened_ms + harness.task.specification.deadlines.registration_ms
    assert found["terms"]["pay"] == "bfln"


def test_a_task_that_is_named_by_nobody_is_the_one_that_runs(tmp_path: Path) -> None:
    with inspector(tmp_path, ordered()) as asked:
        assert (asked.task()["name"], asked.task()["status"]) == ("order", "running")
        assert [task["pay"] for task in asked.tasks()] == [None, "bfln"]


def test_a_name_stands_for_the_latest_order_of_the_own_account_else_is_ambiguous(tmp_path: Path) -> None:
    harness = network()
    publish(harness)
    again = publish(harness)
    with inspector(tmp_path / "own", harness, REQUESTER) as asked:
        assert asked.task("order")["id"] == again.hex()
    with inspector(tmp_path, harness) as asked, pytest.raises(InspectionError, match=r"instead: \d .*; \d "):
        asked.task("order")


def test_the_result_is_the_common_model_of_the_last_settled_round(tmp_path: Path) -> None:
    harness = ordered()
    with inspector(tmp_path / "before", harness) as asked, pytest.raises(InspectionError, match="is settled yet"):
        asked.result("order")
    for number in (1, 2):
        settled = harness.play_round((0, 1, 2))
        assert settled.aggregation is not None
        with inspector(tmp_path / str(number), harness) as asked:
            found = asked.result("order")
            assert (found["id"], found["round"]) == (settled.aggregation.outputs[-1].hex(), number)
            assert found["path"] is None
            assert asked.status()["settled_rounds"] == number
    assert harness.task.status is TaskStatus.DONE
    with inspector(tmp_path / "first", harness) as asked:
        assert asked.result("order", "1")["round"] == 1


def test_a_task_of_the_genesis_has_no_result_for_a_requester(tmp_path: Path) -> None:
    harness = learned()
    with inspector(tmp_path, harness) as asked, pytest.raises(InspectionError, match="a genesis task has none"):
        asked.result()


def test_who_has_registered_such_data_before_could_take_part(tmp_path: Path) -> None:
    harness = network()
    publish(harness, replace(TERMS, class_names=("cat", "dog")), architecture=CATS, name="cats")
    accept(harness)
    harness.registers = False
    harness.block(harness.register(1, task=harness.task_id, samples=7))
    with inspector(tmp_path, harness, REQUESTER) as asked:
        candidates = [{"account": account_text(harness.account(1)), "samples": 7}]
        assert asked.publishing(CATS) == {
            "counts": {"members": 4, "sites": 4, "active_sites": 4},
            "sites": 4,
            "price": PUBLISHING_PRICE,
            "places": 3,
            "validators": 4,
            "candidates": candidates,
        }
        assert asked.publishing("mlp/3x8x8/2", "cat,dog")["candidates"] == candidates
        assert asked.publishing(CATS, "dog,cat")["candidates"] == []
        assert asked.publishing("cnn/3x9x9/2")["candidates"] == []
    assert DOUBLES_EVERY > 1, "one open task doubles no price"
