"""Every kind of task against every event, on one network of real nodes, as users see the results.

By default a seeded sample runs. RESULT_CASES=all runs all pairs, and RESULT_CASES=N the sample of seed N.

A result must be complete or say why not, and an exact result must equal the undisturbed one. Finally more tasks end,
two members lose their chains and models, and every result is fetched again.
"""

import json
import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise, product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.fl.aggregate.registry import STRATEGIES
from bflnode.node.cli.proofs.proof import ANCHOR_KEYS
from bflnode.node.queries.reader import connect
from bflnode.storage.blob_store import BlobStore
from tests.e2e.task_results.consortium import REQUESTER, SITES, WITNESS, Consortium, wait
from tests.e2e.task_results.events import EVENTS, MAY_CHANGE_THE_RESULT, Case, event_settings
from tests.e2e.task_results.kinds import KINDS, Kind
from tests.e2e.test_first_year import ask, catch_up, home
from tests.node.command_line import read, run

REGRESSIONS = [("paa", "late"), ("optimiser", "new-validator"), ("trees", "leaves")]
"""Pairs that version 0.4.0 got wrong."""

VARYING = ("task", "task_name", "state", "proof", *ANCHOR_KEYS)
"""The keys in which two runs of an analysis differ."""


def chosen_cases() -> list[tuple[str, str]]:
    choice, pairs = os.environ.get("RESULT_CASES", "0"), [(kind, event) for event, kind in product(EVENTS, KINDS)]
    return pairs if choice == "all" else list(dict.fromkeys([*REGRESSIONS, *Random(int(choice)).sample(pairs, 1)]))


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder, consortium = tmp_path_factory.mktemp("results"), Consortium()
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("BFLNODE_ENCODERS", str(folder / "encoders"))
        patch.setenv("BFLNODE_EMBEDDINGS", str(folder / "embeddings"))
        try:
            consortium.found()
            yield consortium
        finally:
            consortium.stop(*consortium.nodes)


@pytest.fixture(scope="module")
def delivered() -> dict[tuple[str, str], Any]:
    """The content of each result so far, by member and arguments of `task result`."""
    return {}


def fetch(member: str, arguments: str) -> tuple[Any, str]:
    """The content of a result, whose proof is checked, and the messages; None for an analysis that has none."""
    done = run("task", "result", *arguments.split(), "-o", "result", "--force", "--json", "--home", member)
    if done.exit_code:
        return None, done.stderr
    answer = json.loads(done.stdout)
    model = ["--model", "result"] if "output" in answer else []
    read("proof", "check", answer["proof"], *model, "--genesis", "genesis.json", "--trusting-period", "any")
    content = answer["id"] if model else json.loads(done.stdout, object_hook=without_varying_keys)
    return content, done.stderr


def without_varying_keys(entries: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in entries.items() if key not in VARYING}


def served() -> tuple[str, str]:
    model = ask(WITNESS, "model use")["model"]
    return model["task"], model["id"]


def publish(network: Consortium, name: str, kind: Kind, event: str) -> Case:
    Path("task.toml").write_text(f'name = "{name}"\nreward = 0.001\n{event_settings(event, kind)}{kind.settings}\n')
    return Case(network, ask(REQUESTER, "task publish task.toml --yes")["id"], kind)


def play(network: Consortium, kind: str, event: str) -> Any:
    """Run a task to its end, and check that only a finished model replaces the one in service."""
    network.recover()
    before, case = served(), publish(network, f"{kind}-{event}", KINDS[kind], event)
    EVENTS[event](case)
    task = network.wait_for_end(case.task)
    if task["status"] == "done" and task["has_model"]:
        assert served()[0] == case.task
    else:
        assert served() == before
    return task


@pytest.fixture(scope="module")
def undisturbed() -> dict[str, Any]:
    """The content of each kind's undisturbed result."""
    return {}


def test_every_registered_kind_has_a_case() -> None:
    assert {*STRATEGIES, *(method.name.lower().replace("_", "-") for method in Method)} <= KINDS.keys()


@pytest.mark.parametrize(("kind", "event"), chosen_cases())
def test_the_result_is_complete_or_says_why_not(network, delivered, undisturbed, kind, event) -> None:
    task = play(network, kind, event)
    content, said = fetch(REQUESTER, task["id"])
    delivered[REQUESTER, task["id"]] = content
    with connect(WITNESS) as node:
        rounds = node.rounds(task["id"])
    is_complete = all(one["included"] == len(SITES) for one in rounds)

    if event not in MAY_CHANGE_THE_RESULT:
        assert (task["status"], is_complete, {one["attempt"] for one in rounds}) == ("done", True, {0})
    assert ("cancelled" in said) == (task["status"] == "cancelled"), said
    if task["status"] == "done":
        assert content is not None, said
        assert ("did not contribute to every round" in said) == (not is_complete), said
    if task["status"] == "done" and KINDS[kind].is_exact:
        if kind not in undisturbed:
            reference = task if event == "undisturbed" else play(network, kind, "undisturbed")
            undisturbed[kind] = fetch(REQUESTER, reference["id"])[0]
        assert content == undisturbed[kind]
    if task.get("selection"):
        check_selection(task, delivered)


def check_selection(task: Any, delivered: dict[tuple[str, str], Any]) -> None:
    selection, arguments = task["selection"], f"{task['id']} --best"
    best = selection["best"]
    compared = [one for one in selection["rounds"] if one["round"] not in selection["not_compared"]]
    assert {one["sites"] for one in compared} == {best["sites"]}
    assert best == min(compared, key=lambda one: one["value"])
    if selection["stopped_early"]:
        pairs = pairwise(selection["rounds"])
        assert any(old["sites"] == new["sites"] and new["value"] >= old["value"] for old, new in pairs)
    for member in (REQUESTER, "north"):
        delivered[member, arguments], said = fetch(member, arguments)
        assert delivered[member, arguments], said
    assert delivered[REQUESTER, arguments] == best["model"]
    if best["round"] == task["round"]:
        assert delivered["north", arguments] == ask("north", f"model get --task {task['id']} -o own --force")["id"]


def test_a_task_that_cannot_produce_its_metric_says_so_after_one_round(network) -> None:
    network.recover()
    kind = replace(KINDS["recipe"], settings='recipe = "softmax"\nrounds = 2\nselect = "dice"\ndirection = "max"')
    case = publish(network, "dice", kind, "kill-commit")
    case.run_until_killed("north")
    network.wait_for_task(case.task, lambda task: task["round"] == 2)
    catch_up(REQUESTER, WITNESS)

    assert "no pooled metric" in run("task", "show", case.task, "--home", REQUESTER).stdout
    wait("the site has the reason", lambda: "has no dice" in run("health", "--json", "--home", WITNESS).stdout)
    network.start("north")
    assert "no pooled metric" in fetch(REQUESTER, f"{case.task} --wait")[1]


def test_results_outlast_a_long_history_and_lost_disks(network, delivered) -> None:
    """Afterwards only the two other followers have the models."""
    if not any(isinstance(one, str) for one in delivered.values()):
        task = play(network, "paa", "undisturbed")["id"]
        delivered[REQUESTER, task] = fetch(REQUESTER, task)[0]
    network.recover()
    catch_up(WITNESS, REQUESTER)
    before, lost = served(), (REQUESTER, "north")
    network.stop(*lost)
    for member in lost:
        shutil.rmtree(home(member).chain)
        shutil.rmtree(home(member).blobs)
    network.end_other_tasks(66)
    oldest = next(bytes.fromhex(one) for one in delivered.values() if isinstance(one, str))
    blobs = BlobStore(home(network.validator).blobs, is_shared=True)
    wait("the validator has pruned the models", lambda: not blobs.has(oldest))

    network.start(*lost)
    for member in lost:
        catch_up(member, WITNESS)

    assert served() == before
    assert {asked: fetch(*asked)[0] for asked in delivered} == delivered
