"""What verbs share: names of files to write, questions without a terminal, usage errors."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from bflnode.node.cli.console.options import CommandError, OwnPath, Root, require_free
from bflnode.node.cli.root import bflnode
from bflnode.node.config.home import Home, write_seed
from tests.consensus.setups import ADMISSION
from tests.node.command_line import complaint, run
from tests.node.stored_homes import learning_home


@pytest.fixture(scope="module")
def learned(tmp_path_factory: pytest.TempPathFactory) -> Home:
    return learning_home(tmp_path_factory.mktemp("learned") / "home")


@pytest.mark.parametrize(
    "verb",
    [
        ("chain", "export"),
        ("proof", "balance", "-o"),
        ("model", "get", "-o"),
        ("debug", "dump", "-o"),
    ],
    ids=" ".join,
)
def test_a_device_is_not_replaced_by_a_file_even_with_force(
    learned: Home, tmp_path: Path, verb: tuple[str, ...]
) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)

    said = complaint(run(*verb, pipe, "--force", "--home", learned.root), 1)

    assert f"{pipe} is not a regular file: choose another name" in said
    assert pipe.is_fifo()
    assert list(tmp_path.iterdir()) == [pipe]


def test_a_name_is_free_or_is_refused_in_words(tmp_path: Path) -> None:
    file = tmp_path / "file"
    require_free(file, is_forced=False)
    file.touch()
    require_free(file, is_forced=True)
    with pytest.raises(CommandError, match="file already exists: choose another name, or give --force"):
        require_free(file, is_forced=False)
    with pytest.raises(CommandError, match="is a folder: choose another name"):
        require_free(tmp_path, is_forced=True)
    with pytest.raises(CommandError, match="nowhere is not a folder: create it, or choose another"):
        require_free(tmp_path / "nowhere" / "file", is_forced=False)


def test_a_passphrase_is_not_asked_for_where_nobody_can_answer(tmp_path: Path) -> None:
    write_seed(tmp_path / "some.key", ADMISSION.seed)

    said = complaint(run("keys", "protect", "--key-file", tmp_path / "some.key"), 2)

    assert said.startswith(
        "bflnode: cannot prompt without a terminal: set BFLNODE_PASSPHRASE_FILE to a file that contains the passphrase"
    )


def test_a_usage_error_ends_before_the_hint_begins() -> None:
    said = complaint(run("transfer", "--to", "abcd", "--amount", "-1"), 2)

    assert said.endswith("write one like 2 or 0.25. See `bflnode transfer --help`.\n")


def test_help_shows_no_range_without_ends() -> None:
    assert "None" not in run("testnet", "run", "--help").output


def test_a_task_that_isnt_there_may_be_named_in_three_ways(learned: Home) -> None:
    said = complaint(run("task", "show", "Nope", "--home", learned.root), 1)

    assert "'Nope' names no task: give at least 4 hex digits of its id, its name or its number" in said


def test_no_blocks_below_a_height_isnt_no_blocks(learned: Home) -> None:
    assert (
        run("chain", "list", "--before", 1, "--home", learned.root).stdout == "this node has no blocks below height 1\n"
    )


def _types(command: click.Command) -> Iterator[click.ParamType]:
    yield from (parameter.type for parameter in command.params)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _types(command.get_command(context, name))


def test_every_path_may_begin_with_the_users_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert OwnPath().convert("~/net", None, None) == tmp_path / "net"
    assert OwnPath().convert("~$list.csv", None, None) == Path("~$list.csv")
    # The input of `model predict` may be a sentence, so the command expands it only when it is a path.
    (path_or_sentence,) = (
        one.type for one in bflnode.commands["model"].commands["predict"].params if one.name == "path"
    )
    kinds = [kind for kind in _types(bflnode) if isinstance(kind, click.Path) and kind is not path_or_sentence]
    assert {isinstance(kind, OwnPath) for kind in kinds} == {True}


def allocate_too_much() -> None:
    import torch

    torch.empty(2**60, dtype=torch.uint8)


def import_missing_torch() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "torch", None)
        __import__("torch")


@pytest.mark.parametrize(
    ("action", "message"),
    [
        (lambda: bytes(2**60), "out of memory: close other programs"),
        (allocate_too_much, "out of memory: close other programs"),
        (lambda: os.close(os.open("absent/out of memory.csv", os.O_RDONLY)), "unexpected FileNotFoundError"),
        (import_missing_torch, "this command needs torch, which is not installed: pip install torch torchvision"),
        (lambda: __import__("bflnode.nothing"), "unexpected ModuleNotFoundError"),
    ],
)
def test_missing_memory_or_torch_is_not_reported_as_a_bug(action, message, capsys, monkeypatch) -> None:
    monkeypatch.delenv("BFLNODE_DEBUG", raising=False)
    with pytest.raises(SystemExit, match="1"):
        Root(commands=[click.Command("work", callback=action)]).main(["work"])
    assert capsys.readouterr().err.startswith(f"bflnode: {message}")


@pytest.mark.parametrize(
    ("answer", "message"),
    [("n", "stopped, because the answer was no"), (KeyboardInterrupt, "interrupted"), (EOFError, "interrupted")],
)
def test_a_declined_question_is_not_called_an_interrupt(answer, message, monkeypatch, capsys) -> None:
    def typed(_prompt: str) -> str:
        if isinstance(answer, str):
            return answer
        raise answer

    monkeypatch.setattr(click.termui, "visible_prompt_func", typed)
    ask = click.Command("ask", callback=lambda: click.confirm("Approve the task?", abort=True))

    with pytest.raises(SystemExit, match="130"):
        Root(commands={"ask": ask}).main(["ask"])

    assert capsys.readouterr().err == f"bflnode: {message}\n"
