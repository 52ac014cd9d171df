"""Every way to a task's model at a running node checks its bytes, and waits until the site has chosen it."""

import os
from pathlib import Path

import numpy as np
import pytest
import trio

import bflnode
from bflnode.node.actions.prediction import local_models
from bflnode.node.dashboard.steward_views import StewardViews
from bflnode.node.duties.final_scoring import FinalScorer
from bflnode.node.queries.reader import open_reader
from tests.node.command_line import read
from tests.node.nodes import by_program, running, small_network, until_done, until_scored

pytestmark = pytest.mark.slow

INPUTS = np.random.default_rng(0).random((20, 1, 8, 8), np.float32)


def rot(path: Path, *, keeps_time: bool = True) -> None:
    """Change a file's last weights in place, as a failing disk does."""
    status = path.stat()
    with path.open("r+b") as file:
        file.seek(-400, os.SEEK_END)
        file.write(np.full(100, 9, np.float32).tobytes())
    if keeps_time:
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


async def test_a_damaged_model_is_fetched_again_by_each_command_call_and_page(tmp_path):
    homes = small_network(tmp_path, validators=2, clusters=1).homes
    home = homes[0]
    np.savez(tmp_path / "new.npz", inputs=INPUTS)

    def written(*command):
        output = tmp_path / ("predictions.csv" if "predict" in command else "model.safetensors")
        read(*command, "-o", output, "--force", "--home", home.root)
        return output.read_bytes()

    def check():
        with open_reader(home) as reader:
            ways = {
                "predict": lambda: written("model", "predict", tmp_path / "new.npz", "--which", "global"),
                "eval": lambda: read("model", "eval", "--which", "global", "--home", home.root)["loss"],
                "export": lambda: written("model", "export", "--which", "global"),
                "result": lambda: written("task", "result", "0", "--raw"),
                "load_model": lambda: bflnode.load_model(home.root, which="global").outputs(INPUTS).tolist(),
                "/model": reader.model_file,
                "steward": lambda: StewardViews(home, reader).model("0", ""),
            }
            path = Path(reader.result(task="0")["path"])
            for name, way in ways.items():
                expected = way()
                rot(path)
                assert way() == expected, name
            rot(path, keeps_time=False)  # which the node notices itself
            assert way() == expected

    async with running(homes) as nodes:
        await until_scored(nodes)
        await by_program(nodes[0], check)


async def test_the_model_in_service_waits_for_the_scores_that_choose_it(tmp_path, monkeypatch):
    [home] = small_network(tmp_path, validators=1, control=True).homes
    may_score, wait, catch_up = trio.Event(), local_models.wait_for_work, FinalScorer.catch_up

    async def score_when_released(scorer):
        await may_score.wait()
        return await catch_up(scorer)

    def release_and_wait(*arguments):
        trio.from_thread.run_sync(may_score.set)
        return wait(*arguments)

    def statuses():
        evaluate = ("model", "eval", "--home", home.root)
        return [read(*evaluate, *options)["site"]["status"] for options in (("--which", "global"), ())]

    monkeypatch.setattr(local_models, "wait_for_work", release_and_wait)
    monkeypatch.setattr(FinalScorer, "catch_up", score_when_released)
    async with running([home]) as [node]:
        await until_done([node])
        assert await by_program(node, statuses) == ["pending", "scored"]
