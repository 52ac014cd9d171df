"""A program written against a release finds what it used: its `surface.json` says what there was."""

import sys
import tempfile
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from bflnode.node import formatting as amounts
from bflnode.node.api.client import RpcClient
from bflnode.node.queries.reader import Reader
from tests.answer_types import faults

from .answers import answer_changes, describe_answers, describe_outputs
from .formats import Description
from .promises import promised, stored, with_newer_constants
from .released import FORMAT_4, RELEASES
from .surface import describe_surface, public_names, surface_changes

RELEASED = stored(FORMAT_4, "surface")


@pytest.fixture(scope="module")
def present() -> Description:
    return describe_surface({path for commit in RELEASES for path in stored(commit, "surface")["python"]})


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


@pytest.mark.parametrize("commit", RELEASES)
def test_released_verbs_settings_and_names_are_as_they_were(commit: str, present: Description) -> None:
    assert surface_changes(promised(commit, "surface"), present) == {}


@pytest.mark.parametrize("commit", RELEASES)
def test_a_real_network_answers_as_the_released_one_did(commit: str, answers: Description) -> None:
    assert answer_changes(stored(commit, "surface"), answers) == {}


@pytest.mark.usefixtures("answers")
def test_a_real_network_answers_in_the_types_that_programs_are_told(mistyped: list[str]) -> None:
    assert sorted(set(mistyped)) == []


PLANTED: dict[str, tuple[Callable[[Description], object], str]] = {
    "a removed flag": (
        lambda surface: surface["commands"]["bflnode chain verify"]["options"].pop("--reexecute"),
        "/commands/bflnode chain verify/options/--reexecute",
    ),
    "another default": (
        lambda surface: surface["settings"]["Configuration"]["storage.keep_rounds"].update(default=10),
        "/settings/Configuration/storage.keep_rounds/default",
    ),
    "a higher minimum": (
        lambda surface: surface["settings"]["Order"]["rounds"].update(minimum=2),
        "/settings/Order/rounds/minimum",
    ),
    "a removed key of the task file": (
        lambda surface: surface["settings"]["Order"].pop("times.approval"),
        "/settings/Order/times.approval",
    ),
    "a parameter more that calls have to give": (
        lambda surface: surface["python"]["fl.robust.krum"].update(clip="named float"),
        "/python/fl.robust.krum/clip",
    ),
    "a renamed key of an answer": (
        lambda surface: surface["answers"]["status"].update(
            {".block_height": surface["answers"]["status"].pop(".height")}
        ),
        "/answers/status/.height",
    ),
    "a command that left its module": (
        lambda surface: surface["python"].pop("node.commands.tasks.task_list"),
        "/python/node.commands.tasks.task_list",
    ),
    "a removed client function": (lambda surface: surface["python"].pop("client.connect"), "/python/client.connect"),
    "a removed metric": (
        lambda surface: surface["answers"].pop("metric bflnode_height"),
        "/answers/metric bflnode_height/",
    ),
    "a removed route": (
        lambda surface: surface["answers"]["GET /me"].update({"": "404 text/plain"}),
        "/answers/GET /me/",
    ),
    "a changed exit code": (
        lambda surface: surface["exit_codes"].update({"not ready": 1}),
        "/exit_codes/not ready",
    ),
}


@pytest.mark.parametrize("name", PLANTED)
def test_planted_change_is_found(name: str) -> None:
    plant, path = PLANTED[name]
    changed = deepcopy(RELEASED)

    plant(changed)

    assert [*surface_changes(RELEASED, changed), *answer_changes(RELEASED, changed)] == [path]


def test_commands_loggers_aliases_and_reexports_are_public_names() -> None:
    source = "from a import used, moved as moved\nlogger = used()\nJson = dict\n_own = 1\n@used\ndef task(): local = 1"

    assert public_names(source) == {"moved", "logger", "Json", "task"}


def test_a_name_is_found_through_an_import_alias(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "bflnode.node.moved", amounts)

    found = describe_surface(["node.moved.plain_tokens", "node.moved.gone", "node.gone.plain_tokens"])

    assert list(found["python"]) == ["node.moved.plain_tokens"]


def test_a_newer_release_decides_the_value_of_a_constant_and_nothing_else() -> None:
    older = {"python": {"LIMIT": "1", "DROPPED": "2", "function": {"size": "0 = 1"}}}
    newer = {"python": {"LIMIT": "5", "function": {"size": "0 = 5"}}}

    assert with_newer_constants(older, [newer]) == {"python": older["python"] | {"LIMIT": "5"}}


def test_an_empty_list_is_no_change_but_an_item_that_lost_a_key_is() -> None:
    released = describe_outputs({"health": [{"cause": "disk"}]})

    assert answer_changes(released, describe_outputs({"health": []})) == {}
    assert list(answer_changes(released, describe_outputs({"health": [{}]}))) == ["/answers/health/[].cause"]


def test_surface_may_grow() -> None:
    changed = deepcopy(RELEASED)
    changed["commands"]["bflnode status"]["options"]["--long"] = {"name": "boolean", "default": False}
    changed["python"]["fl.robust.krum"]["clip"] = "named float = 1.0"
    changed["answers"]["status"][".new_key"] = "int"

    assert surface_changes(RELEASED, changed) | answer_changes(RELEASED, changed) == {}
