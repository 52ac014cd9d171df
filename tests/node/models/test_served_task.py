"""Only the owner changes which task's model a node serves."""

import re
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import bflnode
from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.api.errors import InspectionError
from bflnode.node.chain.task_result import last_successful_round
from bflnode.node.config.home import Home
from bflnode.node.models.served_task import served_task, write_choice
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry, PrivacyLedger
from bflnode.node.queries.reader import open_reader
from bflnode.node.queries.references import find_task
from tests.consensus.economy.contract_harness import REQUESTER, accept, cancel, network, ordered, publish
from tests.consensus.harness import Harness, make_keys
from tests.consensus.rounds import test_sums as sums
from tests.consensus.rounds.screening import test_sum_bounds as bounds
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of, home_with, learning_home


@pytest.fixture(scope="module")
def harness() -> Harness:
    """Task 0 of the genesis is untrained; `REQUESTER` published 1 (trained) and 3 (not); actor 2 published 2."""
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, actor=2, name="tryout", rounds=1)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    publish(harness, name="pending")
    return harness


def ids(harness: Harness) -> list[str]:
    return [task.id.hex() for task in all_tasks(harness.tree)]


def record(home: Home, entry: LedgerEntry) -> None:
    ledger = PrivacyLedger(home.privacy_ledger)
    with ledger.locked():
        ledger.append(entry)


def automatic_home(folder: Path, harness: Harness) -> Home:
    home = home_of(folder, harness, 1)
    for task in ids(harness)[1:]:
        record(home, LedgerEntry(event=Event.REGISTRATION, task=task, approval=Approval.AUTOMATIC))
    return home


def test_the_default_is_the_newest_trained_task_that_the_owner_stands_behind(harness: Harness, tmp_path: Path) -> None:
    home, (_, own, other, _) = home_of(tmp_path, harness, REQUESTER), ids(harness)
    with open_reader(home) as reader:

        def served() -> set[tuple[str, int]]:
            return {(one["task"], one["round"]) for one in (reader.model(), reader.model(cluster=0), reader.result())}

        record(home, LedgerEntry(event=Event.REGISTRATION, task=other, approval=Approval.AUTOMATIC))
        assert served() == {(own, 1)}
        assert reader.models() == reader.models(task=own)
        assert reader.model(identifier=reader.models(task=other, number=1)[0]["id"][:12])["task"] == other
        record(home, LedgerEntry(event=Event.APPROVED, task=other, approval=Approval.MANUAL))
        assert served() == {(own, 1)}, "the site has not trained in the other task"
        write_choice(home, other)
        assert served() == {(other, 1)}


@pytest.mark.parametrize(("actor", "number"), [(1, 2), (0, 1)])
def test_a_later_task_without_the_site_does_not_replace_the_one_that_it_trained_in(tmp_path, actor, number):
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, name="again", rounds=1)
    accept(harness)
    harness.block(*(harness.register(site, task=harness.task_id) for site in (1, 2, 3)))
    harness.play_round(actors=(1, 2, 3))
    home = home_of(tmp_path, harness, actor)
    for task in ids(harness)[1:]:
        record(home, LedgerEntry(event=Event.APPROVED, task=task, approval=Approval.MANUAL))
    with open_reader(home) as reader:
        assert reader.model()["task_number"] == number


@pytest.mark.parametrize(
    ("chain", "is_hosts", "suffix", "number"),
    [("testnet", True, "-", 2), ("testnet", True, "-b", 1), ("testnet", False, "-", 1), ("hospitals", True, "-", 1)],
)
def test_only_a_testnets_series_replaces_the_first_model_that_a_site_has_trained(
    tmp_path, chain, is_hosts, suffix, number
):
    """The site approves automatically, and has not trained in the founding task."""
    harness = network()
    harness.registers = False
    first = harness.genesis.tasks[0]
    for count in (1, 2):
        publish(harness, name=f"{first.specification.name}{suffix}{count}", rounds=1)
        accept(harness)
        harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
        harness.play_round()
    host = harness.account(REQUESTER if is_hosts else 2)
    genesis = replace(harness.genesis, name=chain, tasks=(replace(first, requester=host),))

    assert served_task(genesis, harness.tree, harness.account(1), automatic_home(tmp_path, harness)).number == number


def test_a_site_without_approvals_is_told_of_the_newer_task_that_it_trained_in(
    harness: Harness, tmp_path: Path
) -> None:
    with open_reader(automatic_home(tmp_path, harness)) as reader:
        found = reader.model()

    assert (found["task_number"], "`bflnode model use 2`" in found["cautions"][-1]) == (1, True)


def guest_of(folder: Path, rule: StrategyId) -> Home:
    """The home of a member that took no part in a finished task, but has all of its files."""
    site = learning_home(folder / "site", rounds=1, rule=rule)
    shutil.copytree(site.root / "data", folder / "guest" / "data")
    return home_with(folder / "guest", site.load_genesis(), make_keys(1, "guest")[0])


def refusals(home: Home, task: str = "") -> list[str]:
    """The errors of the ways to export or to apply a task's model."""
    commands = ("export", "-o", home.root / "model"), ("predict", home.root / "new.npz")
    options = ("--home", home.root, *(("--task", task) if task else ()))
    np.savez(home.root / "new.npz", inputs=np.zeros((1, 1, 8, 8), np.float32))
    with pytest.raises(ValueError, match="this site") as by_python:
        bflnode.load_model(home.root, task=task)
    return [str(by_python.value), *(complaint(run("model", *command, *options), 1) for command in commands)]


@pytest.mark.slow
def test_the_model_of_a_task_without_the_site_is_used_only_if_that_task_is_named(tmp_path):
    home = guest_of(tmp_path, StrategyId.PRIOR_ROWS)

    for refusal in refusals(home):
        assert "has not trained in task 0" in refusal
    read(
        *re.search(r"`bflnode (model export --task \d+)", refusal)[1].split(),
        "-o",
        tmp_path / "model",
        "--home",
        home.root,
    )


@pytest.mark.slow
def test_a_site_outside_the_groups_gets_no_model_until_it_chooses_one(tmp_path):
    home = guest_of(tmp_path, StrategyId.PAA)

    for refusal in refusals(home, task="0"):
        assert "this site is in none of their groups" in refusal
    read(
        *re.search(r"`bflnode (model get .*) -o FILE", refusal)[1].split(),
        "-o",
        tmp_path / "model",
        "--home",
        home.root,
    )


def test_an_unusable_choice_is_an_error_and_never_another_model(harness: Harness, tmp_path: Path) -> None:
    home = home_of(tmp_path, harness)
    use = ("model", "use", "--home", home.root)
    assert "no trained model" in complaint(run(*use, "pending"), 1)
    assert "not on this disk" in complaint(run(*use, "tryout"), 1)
    assert not read(*use)["is_chosen"]
    write_choice(home, "damaged")
    assert "not on this chain" in complaint(run(*use), 1)
    assert read(*use, "--clear")["model"]["task"] == ids(harness)[0]


def test_a_name_cannot_capture_another_tasks_name_number_or_id() -> None:
    harness = network()
    own = publish(harness).hex()
    for name in ("order", "1", own[:12], own):
        publish(harness, actor=2, name=name)
    tasks = all_tasks(harness.tree)
    for reference in ("order", "1", own[:12]):
        with pytest.raises(InspectionError, match=f"matches 2 tasks.*{own}"):
            find_task(reference, tasks, harness.account(REQUESTER))
    assert find_task(own, tasks, harness.account(2)).number == 1


def retrained(actor: int = REQUESTER, name: str = "order") -> Harness:
    """Tasks 1 and 2 have finished."""
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, actor=actor, name=name, rounds=1)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    return harness


def test_a_site_that_chose_a_task_is_told_of_a_newer_one_until_it_follows_the_advice(tmp_path: Path) -> None:
    harness = retrained(name="again")
    home = home_of(tmp_path, harness, REQUESTER)
    write_choice(home, ids(harness)[1])
    with open_reader(home) as reader:
        [caution] = reader.model()["cautions"]
        assert caution.startswith("This is the model of task 1, and task 2 has a newer one.")
        assert caution in reader.result()["cautions"]
        assert reader.model(task="1")["cautions"] == []

    served = read(*re.findall("`bflnode (.*?)`", caution)[0].split(), "--home", home.root)["model"]

    assert (served["task_name"], served["cautions"]) == ("again", [])


@pytest.mark.parametrize(("actor", "name", "is_told"), [(REQUESTER, "order", 1), (REQUESTER, "b", 0), (2, "order", 0)])
def test_an_unapproved_task_is_news_only_as_a_retraining_by_the_same_requester(tmp_path, actor, name, is_told):
    harness = retrained(actor, name)
    home = home_of(tmp_path, harness, 1)
    write_choice(home, ids(harness)[1])
    with open_reader(home) as reader:
        assert sum("`bflnode model use 2`" in caution for caution in reader.model()["cautions"]) == is_told


@pytest.mark.parametrize("site", [REQUESTER, 1])
@pytest.mark.parametrize("earlier", ["cancelled", "finished"])
def test_a_decision_by_name_means_the_requesters_only_open_task_at_every_site(tmp_path, site, earlier):
    harness = ordered(rounds=1)
    if earlier == "cancelled":
        cancel(harness)
    harness.play_round()
    publish(harness)

    done = run("task", "reject", "order", "--home", home_of(tmp_path, harness, site).root)

    assert done.exit_code == 0, done.output
    assert "Using number 2 (proposed), the only open one" in done.stderr


def test_a_decision_by_name_never_means_another_members_namesake(tmp_path: Path) -> None:
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, actor=2)
    home = home_of(tmp_path, harness, 1)

    assert "matches 2 tasks" in complaint(run("task", "approve", "order", "--home", home.root), 1)


def test_a_running_or_cancelled_task_replaces_no_finished_model(tmp_path: Path) -> None:
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, name="remnant", rounds=5)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    with open_reader(home_of(tmp_path / "running", harness, REQUESTER)) as reader:
        assert reader.model()["task_name"] == "order"
    cancel(harness)
    harness.play_round()
    with open_reader(home_of(tmp_path / "cancelled", harness, REQUESTER)) as reader:
        assert (reader.model()["task_name"], reader.model()["cautions"]) == ("order", [])
        expected = ["Task 2 was cancelled in round 2 of 5, so its result is unfinished."]
        assert reader.result("remnant")["cautions"] == reader.model(task="remnant")["cautions"] == expected


def test_a_cancelled_gam_task_does_not_even_replace_an_unfinished_model() -> None:
    """Its requester's node may have cancelled it for a site's wrong data."""
    terms, harness = sums.terms(Method.GAM, is_masked=False), None
    shape = sums.SHAPE | {"architecture": "gam/1x1x2/2", "rounds": 10}
    for _ in range(2):
        if harness is None:
            harness = ordered(terms, sums.ALL, **shape)
        else:
            publish(harness, terms, **shape)
            accept(harness)
            harness.block(*(harness.register(actor, task=harness.task_id) for actor in sums.ALL))
        cancel(harness)
        bounds.play(harness, [bounds.POSSIBLE] * len(sums.ALL))

    assert [last_successful_round(harness.tree, task) for task in all_tasks(harness.tree)] == [0, 1, 1]
    assert served_task(harness.genesis, harness.tree, harness.account(REQUESTER), None).number == 1
