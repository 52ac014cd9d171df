"""Tasks that share a name: an unchanged continuation keeps its task, and no selection is silent.

A frozen home supplies the finished tasks, so that nothing has to be trained.
"""

import pytest

from bflnode.studies import SettingsError, StudyError
from tests.node.command_line import read, run

from .archives import unpack
from .repeated_calls import CALLS
from .test_repeated_calls import north, running_copy

pytestmark = pytest.mark.slow

original = CALLS["images"]["named"]


def continuations(node):
    return [node.train("linear", initial="named", rounds=1, **name).id for name in ({"name": "more"}, {})]


def test_a_cancelled_variant_does_not_hide_the_finished_task(tmp_path, short_path):
    with running_copy(unpack("9/calls", tmp_path) / "images", short_path) as net:
        lines, home = [], ("--home", net.directory / "north")
        node = north(net.directory, lines)
        finished = original(node).number
        continued = continuations(north(net.directory))

        variant = node.train("linear", name="named", rounds=2, participants=3)
        assert any(f"the name named is already in use, by number {finished} (done)" in line for line in lines)
        variant.cancel()
        nonce = read("account", *home)["next_nonce"]

        for program in (node, north(net.directory, lines)):
            lines.clear()
            with pytest.raises(SettingsError, match=f'was cancelled.*has finished: use `initial="{finished}"`'):
                continuations(program)
            [note] = lines
            assert f"Using number {variant.number} (cancelled)" in note
            assert note.endswith(f"give its number: {finished} (done).")
            with pytest.raises(StudyError, match=rf"use `training\({finished}\)`"):
                program.training("named").wait()

        original(node)
        assert continuations(node) == continued
        assert node.training("named").number == finished
        assert f"Using number {finished} (done), which train() last returned" in lines[-1]
        assert node.train("linear", name="more", initial=finished, rounds=1).id == continued[0]
        assert read("account", *home)["next_nonce"] == nonce

        assert read("task", "show", "named", *home)["number"] == variant.number
        for command, options in {"model use": (), "task result": ("-o", tmp_path / "model")}.items():
            failed = run(*command.split(), "named", *options, *home)
            assert failed.exit_code == 1
            assert failed.stderr.count("2 tasks are named named") == 1
            assert f"has finished: use `bflnode {command} {finished}" in " ".join(failed.stderr.split())
            assert run(*command.split(), finished, *options, *home).exit_code == 0
