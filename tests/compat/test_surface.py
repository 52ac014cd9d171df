"""A program written against 7672124 finds what it used: `surface.json` says what there was."""

import json
import tempfile
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from bflnode.node.rpc.client import RpcClient
from bflnode.node.rpc.reader import Reader
from tests.answer_types import faults

from .answers import answer_changes, describe_answers
from .formats import Description
from .surface import describe_surface, surface_changes

RELEASED: Description = json.loads((Path(__file__).parent / "surface.json").read_text())

CHANGED = {
    "/python/fl.training.MAX_SAMPLE_LOSS": "one sample costs a log loss at most what it does in scikit-learn",
}
"""Beginnings of paths below which something of the released surface is no longer as it was, each with the reason."""


def broken(found: dict[str, str]) -> dict[str, str]:
    """Changes that have no reason."""
    return {path: what for path, what in found.items() if not path.startswith(tuple(CHANGED))}


@pytest.fixture(scope="module")
def present() -> Description:
    return describe_surface(RELEASED)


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


def test_released_verbs_settings_and_names_are_as_they_were(present: Description) -> None:
    assert broken(surface_changes(RELEASED, present)) == {}


def test_a_real_network_answers_as_the_released_one_did(answers: Description) -> None:
    assert broken(answer_changes(RELEASED, answers)) == {}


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


def test_surface_may_grow() -> None:
    changed = deepcopy(RELEASED)
    changed["commands"]["bflnode status"]["options"]["--long"] = {"name": "boolean", "default": False}
    changed["python"]["fl.robust.krum"]["clip"] = "named float = 1.0"
    changed["answers"]["status"][".edition"] = "int"

    assert surface_changes(RELEASED, changed) | answer_changes(RELEASED, changed) == {}
