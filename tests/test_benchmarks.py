"""Benchmarks run: the one for GPUs on a processor, and those of faulty sites and storage."""

import sys
from argparse import Namespace
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from benchmarks import block_sync, clients_at_once, faulty_sites, frameworks, gpu, plain_app, storage
from benchmarks.exercise import Exercise
from benchmarks.round_times import Taken, run
from bflnode.fl.data.samples import as_float
from bflnode.fl.simulation.population import load_data
from bflnode.fl.train import local as training
from tests.ready_python import ready_python


def run_here(command: Sequence[str], variables: Mapping[str, str]) -> Taken:
    """Plain PyTorch in this process: torch's optimisers import a compiler, which takes seconds in each."""
    if "benchmarks.plain_app" not in command:
        return run(command, variables)
    plain_app.learn(Exercise.read(command[-1]))
    return Taken(clock=[1, 2, 3], processor=[1, 2, 3])


@pytest.mark.slow
def test_the_benchmark_for_gpus_runs_on_a_processor(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "executable", ready_python())
    monkeypatch.setattr(frameworks, "run", run_here)
    for module in (clients_at_once, frameworks):
        monkeypatch.setattr(module, "CLIENTS", 2)
    monkeypatch.setattr(clients_at_once, "CASES", clients_at_once.CASES[1:2])

    gpu.main(["--device", "cpu", "--cases", "digits", "--seeds", "1", "--rounds", "3"])

    at_once, beside = capsys.readouterr().out.split("2 clients, alpha 0.5")
    assert "| digits, mlp | 100 | 64 |" in at_once
    rows = [line.split(" | ") for line in beside.splitlines() if line.startswith("| ")][1:]
    assert [row[0] for row in rows] == ["| bflnode", "| PyTorch", "| PyTorch, bfloat16"]
    assert rows[0][-2] == rows[1][-2], "both learn the same"


def test_a_benchmark_without_its_gpu_says_so_before_it_begins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(training, "_fault_of_gpu", lambda: "torch finds no usable GPU")
    with pytest.raises(SystemExit, match="device is cuda, but torch "):
        gpu.main(["--cases", "digits"])


@pytest.mark.slow
def test_the_result_of_an_experiment_survives_a_site_with_inputs_times_255(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digits, name = load_data("digits", None).train, "x 255, dense"
    np.savez(tmp_path / "mnist.npz", x=as_float(digits.inputs), y=digits.labels)
    monkeypatch.setattr("benchmarks.odd_sites.TEST_IMAGES", 200)
    monkeypatch.setitem(faulty_sites.CASES, name, replace(faulty_sites.CASES[name], rounds=2))
    result = faulty_sites.run_case(Namespace(output=tmp_path, data=tmp_path), name, "mnist", 4, 1)
    assert result.score > 60
    assert {update["site"] for update in result.updates if update["is_warned"]} == {3}


def test_the_storage_benchmark_times_every_operation_on_a_small_chain(tmp_path):
    harness, _ = storage.growth(4, 2)

    assert {"what pruning after a round reads", "chain import"} <= set(storage.times(harness, tmp_path)["seconds"])


@pytest.mark.slow
def test_the_block_sync_benchmark_times_a_real_node_on_a_short_chain(tmp_path):
    block_sync.build_chain(tmp_path / "chain", 60, 2)

    sync = block_sync.measure(Path(sys.executable).with_name("bflnode"), tmp_path / "chain", tmp_path)

    assert (sync.blocks, sync.validators) == (60, 2)
    assert sync.peak_mib > 10
    assert block_sync.report(
        [[replace(sync, cpu_ms=1, peer_cpu_ms=1)], [replace(sync, cpu_ms=4, peer_cpu_ms=2)]]
    ).endswith("| ratio | 1.00 | 0.25 | 1.00 | 0.50 |")
