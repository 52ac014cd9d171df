"""The setting `training.precision` of an experiment."""

import pytest

from bflnode.node.experiments.file import ExperimentError, parse_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder


def played(top, model, precision, workers=1):
    content = (
        f'name = "e"\narchitecture = "{model}"\nrounds = 2\nclients = 2\nseeds = [1]\n'
        'methods = [{ name = "fedavg" }]\n'
        f'data = {{ samples = 200 }}\ntraining = {{ precision = "{precision}", learning_rate = 0.01 }}\n'
    ).encode()
    file, rounds = top / "e.toml", []
    folder = make_folder(top / f"{precision}-{workers}", file, parse_experiment(content, file), content)
    run_experiment(folder, Workers(workers, None), rounds.append)
    return folder.run(folder.plans[0]).state().head, rounds[-1].post


@pytest.mark.slow
def test_bfloat16_learns_with_other_bits_and_has_one_run_hash_for_any_workers(tmp_path):
    full, mixed = (played(tmp_path, "cnn", precision) for precision in ("float32", "bfloat16"))
    assert mixed[0] != full[0]
    assert mixed[1] == pytest.approx(full[1], abs=0.1)
    assert played(tmp_path, "cnn", "bfloat16", workers=2) == mixed


def test_bfloat16_is_refused_for_a_model_that_would_ignore_it(tmp_path):
    with pytest.raises(ExperimentError, match=r"training\.precision needs a convolutional network"):
        played(tmp_path, "mlp", "bfloat16")
