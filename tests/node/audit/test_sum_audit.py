"""`chain verify --reexecute` on masked sums whose committee attests to anything."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from bflnode.storage.blob_store import BlobStore
from tests.node.command_line import read, run
from tests.node.stored_homes import home_of
from tests.simulation.masking_world import World

FORGERIES = {
    "model": lambda result: replace(result, model={name: 2 * tensor for name, tensor in result.model.items()}),
    "state": lambda result: replace(result, state=result.state[:-8] + bytes(7) + b"\1"),
}


def played(folder, forge):
    """The home of a task whose second round's result has passed through `forge`."""
    world = World(folder, 3)
    world.publish(epsilon=2, shape={"rounds": 2})
    trio.run(world.play, None, 1)
    honest = world.reducer
    world.reducer = SimpleNamespace(length=honest.length, advance=lambda *given: forge(honest.advance(*given)))
    trio.run(world.play)
    home = home_of(folder / "auditor", world.chain)
    for content in world.public.values():
        BlobStore(home.blobs).put(content)
    return home


def test_honest_sums_pass(tmp_path):
    read("chain", "verify", "--reexecute", "--home", played(tmp_path, lambda result: result).root)


@pytest.mark.parametrize("part", FORGERIES)
def test_a_forged_output_is_found(tmp_path, part):
    result = run("chain", "verify", "--reexecute", "--home", played(tmp_path, FORGERIES[part]).root)
    assert result.exit_code == 4
    assert re.search(r"round 2 of task \w+, result of the sum", result.output)
