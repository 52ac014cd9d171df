"""Experiments on simulated GPUs."""

import os

import pytest
import torch

from bflnode.fl.data.samples import DatasetError
from bflnode.node.experiments import pool
from bflnode.node.experiments.file import ExperimentError
from bflnode.node.experiments.gpu_child import has_unused_gpu, in_child
from tests.simulated_gpu import Machine
from tests.waiting import eventually


@pytest.fixture
def machine(tmp_path):
    made = Machine(tmp_path, 2)
    with made.installed():
        yield made


def use_gpu(report=lambda *_: None):
    report(1, 2)
    return torch.zeros(3).to("cuda").tolist()


def test_workers_take_a_gpu_each_after_a_child_has_encoded_on_one(machine, monkeypatch):
    reports = []
    assert in_child(use_gpu, lambda *report: reports.append(report)) == [0, 0, 0]
    assert (reports, has_unused_gpu()) == ([(1, 2)], True)

    monkeypatch.setattr(pool, "_player_for", lambda _: use_gpu())
    with pool.make_pool(None, 2, None) as workers:
        workers._executor.submit(int).result()
        eventually("both workers use a GPU", lambda: len(machine.users(0)) + len(machine.users(1)) == 3)
    assert len(machine.users(1)) == 1


def test_a_process_that_has_used_the_gpu_does_not_fork(machine, monkeypatch, caplog):
    monkeypatch.setattr(pool, "_player_for", lambda _: None)
    use_gpu()
    assert isinstance(pool.make_pool(None, 2, None), pool.InProcessPool)
    assert "continuing with --jobs 1" in caplog.text


def test_errors_and_the_death_of_the_child_reach_the_parent():
    def fail(_):
        raise DatasetError("no such column")

    with pytest.raises(DatasetError, match="no such column"):
        in_child(fail, print)
    with pytest.raises(ExperimentError, match="try again with --jobs 1"):
        in_child(lambda _: os._exit(1), print)
