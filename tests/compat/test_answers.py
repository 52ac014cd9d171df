"""A real network gives the JSON keys and types, routes, metrics and exit codes of the newest release."""

import tempfile
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from bflnode.node.api.client import RpcClient
from bflnode.node.queries.reader import Reader
from tests.answer_types import faults

from .answers import answer_changes, describe_answers, describe_outputs
from .formats import Description
from .promises import stored
from .released import RELEASES

RELEASED = stored(RELEASES[-1], "answers")


@pytest.fixture(scope="module")
def mistyped() -> list[str]:
    """Where answers of the real network aren't of the types that programs are told."""
    return []


@pytest.fixture(scope="module")
def answers(mistyped: list[str]) -> Description:
    call = RpcClient.call

    def checked(client: RpcClient, method: str, /, **params: Any) -> Any:
        answer = call(client, method, **params)
        question = getattr(Reader, method, None)
        mistyped.extend(faults(answer, Any if question is None else get_type_hints(question)["return"], method))
        return answer

    with (
        tempfile.TemporaryDirectory(prefix="t") as folder,  # short: the path of a socket has at most 107 characters
        pytest.MonkeyPatch.context() as patching,
    ):
        patching.setattr(RpcClient, "call", checked)
        return describe_answers(Path(folder))


def test_a_real_network_answers_as_the_released_one_did(answers: Description) -> None:
    assert answer_changes(RELEASED, answers) == {}


@pytest.mark.usefixtures("answers")
def test_a_real_network_answers_in_the_types_that_programs_are_told(mistyped: list[str]) -> None:
    assert sorted(set(mistyped)) == []


PLANTED: dict[str, tuple[Callable[[Description], object], str]] = {
    "a renamed key of an answer": (
        lambda described: described["answers"]["status"].update(
            {".block_height": described["answers"]["status"].pop(".height")}
        ),
        "/answers/status/.height",
    ),
    "a removed metric": (
        lambda described: described["answers"].pop("metric bflnode_height"),
        "/answers/metric bflnode_height/",
    ),
    "a removed route": (
        lambda described: described["answers"]["GET /me"].update({"": "404 text/plain"}),
        "/answers/GET /me/",
    ),
    "a changed exit code": (
        lambda described: described["exit_codes"].update({"not ready": 1}),
        "/exit_codes/not ready",
    ),
}


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(name: str) -> None:
    plant, path = PLANTED[name]
    changed = deepcopy(RELEASED)

    plant(changed)

    assert list(answer_changes(RELEASED, changed)) == [path]


def test_an_empty_list_is_no_change_but_an_item_that_lost_a_key_is() -> None:
    released = describe_outputs({"health": [{"cause": "disk"}]})

    assert answer_changes(released, describe_outputs({"health": []})) == {}
    assert list(answer_changes(released, describe_outputs({"health": [{}]}))) == ["/answers/health/[].cause"]


def test_an_answer_may_gain_a_key() -> None:
    changed = deepcopy(RELEASED)
    changed["answers"]["status"][".new_key"] = "int"

    assert answer_changes(RELEASED, changed) == {}
