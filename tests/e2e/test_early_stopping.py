"""Three node processes overfit noisy labels, stop early and deliver the best model, although one of them is killed."""

import os
import signal
from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.state.tables import running_rounds
from bflnode.fl.data.samples import load_shard
from bflnode.fl.loaders.datasets import save_shard
from bflnode.fl.models.task_model import task_model
from bflnode.fl.serving.site_model import SiteModel
from bflnode.node import daemon
from bflnode.node.config.settings import change_settings
from bflnode.node.duties.runner import DutyRunner
from bflnode.node.testnets import processes
from bflnode.node.testnets.folder import TestnetOptions as Options
from bflnode.node.testnets.homes import make_testnet
from bflnode.node.testnets.report import make_report
from bflnode.storage.blob_store import BlobStore
from tests.e2e.network import eventually
from tests.fork_server import fork_node, fork_server
from tests.node.command_line import read, run
from tests.waiting import DEADLINE_S

ROUNDS, PATIENCE = 30, 2


def main(arguments):
    """Run a node that kills itself between the COMMIT and the REVEAL of a round."""
    number, home = arguments
    owed = DutyRunner._owed

    def die_or_go_on(self, *given):
        if any((str(one.slot.number), one.phase) == (number, Phase.REVEAL) for one in running_rounds(self._chain.tree)):
            os.kill(os.getpid(), signal.SIGKILL)
        return owed(self, *given)

    DutyRunner._owed = die_or_go_on
    return daemon.main([home])


def add_label_noise(home, seed):
    shard, draw = load_shard(home.shard), np.random.default_rng(seed)
    labels = shard.train.labels
    noisy = np.where(draw.random(len(labels)) < 0.5, draw.integers(0, 10, len(labels)), labels)
    save_shard(home.shard, replace(shard, train=replace(shard.train, labels=noisy)))


def test_a_task_stops_early_and_delivers_the_best_model(tmp_path):
    agreed = {"select": "accuracy", "patience": PATIENCE, "training": {"learning_rate": 0.01}, "wait_for_all": True}
    shape = {"rule": "paa", "similarity": "updates", "clusters": 1, "epochs": 20, "samples": 900, "control": False}
    testnet = make_testnet(tmp_path / "net", Options(validators=3, rounds=ROUNDS, agreed=agreed, **shape))
    for seed, home in enumerate(testnet.homes):
        add_label_noise(home, seed)
    victim, *others = testnet.homes
    place, output = ("--home", victim.root), tmp_path / "best.safetensors"

    def start(home, fatal_round=""):
        return fork_node(fork_server().client, home, f"{__name__}:main", fatal_round)

    try:
        for home in others:
            start(home)
        assert start(victim, "3").wait(DEADLINE_S) == -signal.SIGKILL
        start(victim)
        eventually(
            "the task is done", lambda: '"status": "done"' in run("task", "list", "--json", *place).output, DEADLINE_S
        )
        task = read("task", "show", 0, *place)
        result = read("task", "result", 0, "--best", "--raw", "-o", output, *place)
    finally:
        processes.down(testnet)

    selection = task["selection"]
    best, rounds = selection["best"], selection["rounds"]
    assert selection["stopped_early"]
    assert task["escrow"] == 0
    assert f"in round {best['round']}" in run("task", "list", *place).output
    assert f"was in round {best['round']}" in run("model", "get", "-o", f"{output}.last", *place).stderr
    assert make_report(testnet).chain["selection"] == selection
    assert [(one["round"], one["sites"]) for one in rounds] == [(number, 3) for number in range(task["round"] + 1)]
    assert best == max(rounds, key=lambda one: one["value"])
    assert (result["id"], result["round"]) == (best["model"], best["round"])

    predict = SiteModel(task_model(task["architecture"]).network, False, False).function(output.read_bytes())
    tests = [load_shard(home.shard).test for home in testnet.homes]
    hits = np.concatenate([predict(test.inputs).argmax(axis=1) == test.labels for test in tests])
    assert (best["samples"], best["value"]) == (len(hits), pytest.approx(hits.mean(), abs=2e-6))

    checked = read("proof", "check", result["proof"], "--genesis", victim.genesis_file, "--model", output)
    assert (checked["proven"]["best"]["value"], checked["proven"]["best"]["is_final"]) == (best["value"], True)
    assert read("chain", "verify", *place)

    change_settings(victim, {"storage": {"keep_rounds": 1}})
    read("chain", "prune", *place)
    stored = [one["round"] for one in rounds if BlobStore(victim.blobs).has(bytes.fromhex(one["model"]))]
    assert best["round"] in stored
    assert best["round"] + 1 not in stored
