"""The answers of a 0.3.0 node lack the consequences of a task's kind, and the client derives the same ones."""

import json
from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.node.api import client
from bflnode.node.api.learning_types import Consequences
from bflnode.node.api.task_kinds import complete_answer, consequences, derive_consequences, report_keys
from bflnode.node.queries.models import model_json
from bflnode.node.queries.reader import open_reader
from bflnode.node.queries.tasks import task_json
from bflnode.node.task_profile import profile_of
from bflnode.storage.blob_store import BlobStore
from tests.consensus.economy.contract_harness import ordered
from tests.consensus.rounds.test_sums import masked, settle
from tests.node.stored_homes import home_of
from tests.node.test_task_profile import KINDS

NEW_KEYS = {*Consequences.__annotations__, "personalisation"}


def as_released(answer):
    """An answer without the new keys. In the terms, `colluders` is a released key."""
    if isinstance(answer, list):
        return [as_released(item) for item in answer]
    if not isinstance(answer, dict):
        return answer
    new = NEW_KEYS | ({"colluders"} if "cohort" in answer else set())
    return {key: as_released(value) for key, value in answer.items() if key not in new}


@pytest.fixture(scope="module")
def harness():
    return ordered()


RELEASED_KINDS = [kind for kind, (_, terms, _) in KINDS.items() if terms is None or not terms.has_loop_module]
"""The kinds of task that a node without the new keys can have."""


@pytest.mark.parametrize("kind", RELEASED_KINDS)
def test_derived_consequences_equal_those_that_a_node_sends(kind, harness, tmp_path):
    specification, terms, _ = KINDS[kind]
    task = replace(harness.task, specification=specification, terms=terms)
    answers = {"task": task_json(harness.tree, task), "model": model_json(BlobStore(tmp_path), task, "00" * 32, "")}

    for method, answer in answers.items():
        assert as_released(answer) != answer
        assert complete_answer(method, as_released(answer)) == answer
    assert derive_consequences(as_released(report_keys(task))) == consequences(profile_of(task))


@pytest.mark.parametrize(("method", "epsilon_milli"), [(Method.NEWTON, 2_000), (Method.LOGISTIC, 0)])
def test_the_client_completes_every_answer_of_an_older_node(method, epsilon_milli, tmp_path, monkeypatch):
    harness = masked(method, epsilon_milli)
    settle(harness)
    asked = ["tasks", "task", "round", "account", *(["result"] if method is Method.NEWTON else [])]
    with open_reader(home_of(tmp_path / "home", harness)) as reader:
        answers = {name: reader.call(name) for name in asked}
    released = iter(as_released(list(answers.values())))
    monkeypatch.setattr(client.RpcClient, "_post", lambda *_: (200, json.dumps({"result": next(released)}).encode()))

    with client.RpcClient("http://127.0.0.1") as node:
        assert {name: node.call(name) for name in asked} == answers


def test_the_consequences_of_a_future_kind_are_not_replaced_by_derived_ones():
    answer = {"method": "trees", "has_model": True, "publishes_count": True}

    assert complete_answer("task", answer) == answer
