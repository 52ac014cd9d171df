"""The blocks of an experiment of 0.9.0 with sampled clients execute to the same state roots (see `freeze`)."""

import pytest

from bflnode.consensus.chain.block import Block
from bflnode.consensus.chain.transaction import TaskPause
from bflnode.node.experiments import run as experiment_run
from bflnode.node.experiments.chain import MAX_BLOCK_BYTES, VirtualChain
from bflnode.node.experiments.round import Simulation
from tests.node.command_line import run

from .archives import unpack

ROUNDS = 14


@pytest.mark.slow
def test_pauses_and_groups_with_dropped_sites_replay(tmp_path, monkeypatch):
    """Only unfinished runs are replayed, so the finished first run is treated as one, and no round is added."""
    replayed, replay = [], VirtualChain.replay

    def recording_replay(chain, blocks, remedy):
        replayed.append((chain, blocks := list(blocks)))
        replay(chain, blocks, remedy)

    monkeypatch.setattr(VirtualChain, "replay", recording_replay)
    monkeypatch.setattr(experiment_run, "_round_of", lambda *_: 0)
    monkeypatch.setattr(experiment_run, "_has_ended", lambda *_: False)
    monkeypatch.setattr(experiment_run, "outdated_reason", lambda _: "")
    monkeypatch.setattr(Simulation, "rounds", lambda _: iter(()))

    resumed = run("experiment", "resume", unpack("10/sampled", tmp_path) / "results")

    assert resumed.exit_code == 0, resumed.output
    chain, blocks = replayed[0]
    bodies = [one.body for block in blocks for one in Block.from_bytes(block, max_bytes=MAX_BLOCK_BYTES).transactions]
    aggregations = [chain.settled(number).aggregation for number in range(1, ROUNDS + 1)]
    assert any(isinstance(body, TaskPause) for body in bodies)
    assert any(len(one.centroids) > 1 and one.result_clusters for one in aggregations)
