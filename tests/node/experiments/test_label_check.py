"""The label check in experiments, and the joint model that nodes share with them."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.rounds.screening.verdicts import verdicts_of
from bflnode.fl.simulation.client_round import read_tensors
from bflnode.fl.simulation.population import Population
from bflnode.node.experiments import aggregation
from bflnode.node.experiments.file import ExperimentError, parse_experiment
from bflnode.node.experiments.label_check import LabelChecks
from bflnode.node.experiments.report import write_report
from bflnode.node.workers.jobs import AggregateJob

from .test_task import make, play

__all__ = ["make"]

pytestmark = pytest.mark.slow

DIGITS = {"data": {"kind": "digits"}, "rounds": 3}


@pytest.fixture
def _swapped(monkeypatch):
    """Client 3 has swapped the digits 0 and 1."""
    shard = Population.shard

    def mistaken(self, clients):
        found = shard(self, clients)
        labels = np.array([1, 0, *range(2, 10)])[found.train.labels]
        return replace(found, train=replace(found.train, labels=labels)) if tuple(clients) == (3,) else found

    monkeypatch.setattr(Population, "shard", mistaken)


@pytest.mark.usefixtures("_swapped")
def test_a_client_that_confirms_is_left_out_once_also_in_a_resumed_run(make):
    folder = make({"clusters": 1}, **DIGITS | {"rounds": 4}, confirm_labels=[3])
    rounds = [play(folder, number) for number in (1, 2, 3, 4)]
    assert [len(settled.included) for settled in rounds] == [4, 3, 4, 4]
    write_report([folder], folder.path, with_plots=False)
    assert "| 3 | 1 of 4 | failed the label check (1) |" in (folder.path / "report.md").read_text()
    assert play(make({"clusters": 1}, **DIGITS | {"rounds": 4}, confirm_labels=[3]), 4) == rounds[-1]


@pytest.mark.usefixtures("_swapped")
def test_by_default_a_swap_is_named_at_once_and_left_out_from_round_five(make, caplog):
    folder = make({}, **DIGITS | {"rounds": 5})
    assert len(play(folder, 2).included) == 4
    assert "this site's '0' with '1'" in caplog.text
    assert [play(folder, number).included for number in (4, 5)] == [(0, 1, 2, 3), (0, 1, 2)]


@pytest.mark.parametrize("settings", [{"confirm_labels": [4]}, {"confirm_labels": [0], "chain": {"use": "never"}}])
def test_a_confirmation_without_effect_is_refused(settings):
    with pytest.raises(ExperimentError, match="confirm_labels"):
        parse_experiment(
            tomli_w.dumps({"name": "x", "clients": 4, "methods": [{"name": "paa"}], **settings}).encode(),
            Path("x.toml"),
        )


@pytest.mark.usefixtures("_swapped")
def test_a_swap_is_named_once_and_left_out_also_in_a_resumed_run(make, caplog):
    settled = play(make({"clusters": 1}, **DIGITS), 3)
    assert [client.exclusion for client in settled.clients] == [Exclusion.NONE] * 3 + [Exclusion.LABELS]
    assert caplog.text.count("confuses") == caplog.text.count("this site's '0' with '1'") == 1
    resumed = make({"clusters": 1}, **DIGITS)
    assert [play(resumed, number) for number in (1, 2, 3)][-1] == settled


@pytest.mark.usefixtures("_swapped")
@pytest.mark.parametrize("task", [{"label_check": False}, {"epsilon": 2}])
def test_a_task_without_the_check_is_still_screened(make, caplog, task):
    settled = play(make(task, **DIGITS))
    assert [client.revealed.label_report for client in settled.clients] == [0] * 4
    assert len(verdicts_of(settled)) == len(settled.included) == 4
    assert "confuses" not in caplog.text


@pytest.mark.parametrize(("groups", "clients"), [(2, 5), (2, 4)], ids=["a majority", "no majority"])
def test_a_site_subtracts_its_update_only_from_a_model_that_has_it(make, monkeypatch, tmp_path, groups, clients):
    run_job, added_to, aggregations, joints = aggregation.run_job, LabelChecks.added_to, [], {}

    def aggregate_also_without_each(job, *arguments, **options):
        if isinstance(job, AggregateJob) and max(job.labels):
            largest = max(job.labels, key=job.labels.count)
            has_majority = 2 * job.labels.count(largest) > clients
            members = [at for at, label in enumerate(job.labels) if label == largest or not has_majority]
            aggregations.append(expected := [])
            for client in range(clients):
                run_job(without_client(job, client, tmp_path / "others", members), *arguments, **options)
                expected.append(read_tensors((tmp_path / "others").read_bytes()))
        return run_job(job, *arguments, **options)

    def record(self, job):
        joints[job.owners[0]] = added_to(self, job).joint
        return job

    monkeypatch.setattr(aggregation, "run_job", aggregate_also_without_each)
    monkeypatch.setattr(LabelChecks, "added_to", record)
    play(make({}, **DIGITS | {"rounds": 5}, clients=clients, shift={"name": "rotation", "groups": groups}), 5)
    assert len(aggregations) == 3
    for client, expected in enumerate(aggregations[1]):
        for name, tensor in read_tensors(joints[client]).items():
            np.testing.assert_allclose(tensor, expected[name], atol=1e-5)


def without_client(job, client, output, members=None):
    """The job that computes the global model of all accepted clients but one."""
    others = [at for at in members or range(len(job.labels)) if at != client]
    lists = {name: getattr(job, name) for name in ("input_paths", "base_paths", "weights", "classes")}
    lists = {name: tuple(values[at] for at in others) for name, values in lists.items()}
    clips = tuple(replace(clip, index=others.index(clip.index)) for clip in job.clips if clip.index in others)
    return replace(job, **lists, clips=clips, labels=(0,) * len(others), triangle=None, output_paths=(str(output),))


@pytest.mark.parametrize(
    ("task", "scale", "verdict"),
    [
        ({"weighting": "samples", "clusters": 2}, 4, "is_clipped"),
        ({"weighting": "samples", "clusters": 2, "shared": 0.3}, 4, "is_clipped"),
        ({"rule": "paa", "compression": "int8"}, 1000, "is_oversized"),
    ],
)
def test_the_joint_model_is_the_aggregate_of_the_other_sites(make, monkeypatch, tmp_path, task, scale, verdict):
    run_job, added_to, expected, jobs = aggregation.run_job, LabelChecks.added_to, {}, {}

    def aggregate_also_without_each(job, *arguments, **options):
        for client in range(4) if isinstance(job, AggregateJob) else ():
            run_job(without_client(job, client, tmp_path / "others"), *arguments, **options)
            expected[client] = read_tensors((tmp_path / "others").read_bytes())
        return run_job(job, *arguments, **options)

    def record(self, job):
        self._malicious = ()
        jobs[job.owners[0]] = added_to(self, job)
        return job

    monkeypatch.setattr(aggregation, "run_job", aggregate_also_without_each)
    monkeypatch.setattr(LabelChecks, "added_to", record)
    folder = make(task, **DIGITS, alphas=[0.2], attack={"name": "scale", "share": 0.25, "strength": scale})
    assert getattr(verdicts_of(play(folder))[3], verdict)
    monkeypatch.setattr(aggregation, "run_job", run_job)
    play(folder, 3)
    for client in range(4):
        joint = read_tensors(jobs[client].joint)
        for name, tensor in expected[client].items():
            rows = list(jobs[client].known_classes) if name.startswith("decision.") else slice(None)
            np.testing.assert_allclose(joint[name][rows], tensor[rows], atol=1e-5)
