"""The choice among a site's models of a table, and the label check's job."""

import numpy as np
import pytest

from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.scoring.label_check import MIN_SAMPLES, LabelCheck
from bflnode.node.workers.scoring_jobs import run_label_check, run_site_scores
from bflnode.node.workers.worker_protocol import Candidate, JointModel, LabelJob, SiteScoreJob
from tests.fl.serving.test_baseline import _few_iterations as _few_iterations
from tests.fl.serving.test_baseline import rows_of

pytestmark = pytest.mark.slow


def best_model(folder, train, test, family="linear", *, boosts_small_sites=True):
    network = architecture(f"{family}/1x1x3/2")
    save_shard(folder / "data.npz", Shard(train, test))
    (folder / "result").write_bytes(network.initial_weights(seed=0))
    adapted = "newton-steps" if family == "linear" else "label-prior"
    candidates = (
        Candidate("personalised", 1, str(folder / "result"), None, adapted, is_personalised=True),
        Candidate("local-only", 1, str(folder / "local"), None, adapted),
    )
    job = SiteScoreJob(
        network.id,
        str(folder / "data.npz"),
        candidates,
        "personalised",
        baseline_path=str(folder / "local"),
        boosts_small_sites=boosts_small_sites,
    )
    return run_site_scores(job, threads=1).best


@pytest.mark.parametrize(
    ("family", "interacts", "is_edition_8", "expected"),
    [
        ("linear", True, True, "local-only"),
        ("linear", False, True, "personalised"),
        ("linear", True, False, "personalised"),
        ("mlp", True, True, "personalised"),
    ],
)
def test_cross_validation_decides_if_the_test_rows_are_too_few(tmp_path, family, interacts, is_edition_8, expected):
    train, test = rows_of(400, 0, interacts=interacts), rows_of(10, 1, interacts=interacts)

    assert best_model(tmp_path, train, test, family, boosts_small_sites=is_edition_8) == expected


def test_a_clear_lead_on_the_test_rows_overrules_cross_validation(tmp_path):
    test = rows_of(200, 1)
    np.subtract(1, test.labels, out=test.labels)

    assert best_model(tmp_path, rows_of(400, 0), test) == "personalised"


def test_a_site_with_too_few_samples_for_the_label_check_reads_no_model(tmp_path):
    def check(samples):
        save_shard(tmp_path / "data.npz", Shard(rows_of(samples, 0), rows_of(10, 1)))
        joint = JointModel(str(tmp_path / "missing"), (0, 1))
        return run_label_check(LabelJob("linear/1x1x3/2", joint, str(tmp_path / "data.npz")), threads=1)

    assert check(MIN_SAMPLES - 1) == LabelCheck()
    with pytest.raises(FileNotFoundError):
        check(MIN_SAMPLES)
