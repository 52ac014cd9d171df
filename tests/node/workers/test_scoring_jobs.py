"""The choice among a site's models of a table, and the label check's job."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.manifest import ModuleSpec, TaskManifest
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.recipes.learner import trial
from bflnode.fl.scoring.label_check import MIN_SAMPLES, LabelCheck
from bflnode.fl.serving import baseline
from bflnode.fl.sums.newton.local import local_only
from bflnode.fl.tensors.weights import serialize, table_of
from bflnode.node.models.verdicts import final_verdict
from bflnode.node.reports.comparison_text import brief_verdict, verdict_text
from bflnode.node.workers.jobs import Candidate, JointModel, LabelJob, RecipeRun, SiteScoreJob
from bflnode.node.workers.scoring_jobs import run_label_check, run_site_scores
from tests.fl.recipes.tiny import tiny_spec
from tests.fl.serving.test_baseline import _few_iterations as _few_iterations
from tests.fl.serving.test_baseline import rows_of

pytestmark = pytest.mark.slow


def scores_of(folder, train, test, family="linear", result=None):
    network = architecture(f"{family}/1x1x3/2")
    save_shard(folder / "data.npz", Shard(train, test))
    (folder / "result").write_bytes(network.initial_weights(seed=0) if result is None else serialize(result))
    adapted = "newton-steps" if family == "linear" else "label-prior"
    candidates = (
        Candidate("global", 1, str(folder / "result"), None, adapted),
        Candidate("personalised", 1, str(folder / "result"), None, adapted, is_personalised=True),
        Candidate("local-only", 1, str(folder / "local"), None, adapted),
    )
    data, local = str(folder / "data.npz"), str(folder / "local")
    job = SiteScoreJob(network.id, data, candidates, "personalised", local, boosts_small_sites=True, is_table=True)
    return run_site_scores(job, threads=1)


@pytest.mark.parametrize(
    ("family", "interacts", "expected"),
    [
        ("linear", True, ("local-only", "worse", 210, True)),
        ("linear", False, ("personalised", "cannot tell", 210, False)),
        ("mlp", True, ("local-only", "cannot tell", 10, True)),
    ],
)
def test_cross_validation_decides_if_the_test_rows_are_too_few(tmp_path, family, interacts, expected):
    train, test = rows_of(400, 0, interacts=interacts), rows_of(10, 1, interacts=interacts)
    result = local_only(rows_of(4000, 2, interacts=interacts)) if family == "linear" else None

    found = scores_of(tmp_path, train, test, family, result)

    assert (found.best, found.verdict.outcome, found.verdict.samples, found.is_boosted) == expected


def test_boosting_must_beat_the_federated_model_and_not_the_sites_own_linear_one(tmp_path, monkeypatch):
    weak = {name: one / 10 for name, one in local_only(rows_of(200, 0, interacts=False)).items()}
    monkeypatch.setattr(baseline, "local_only", lambda _: weak)
    train, test, partners = (rows_of(rows, seed, interacts=False) for seed, rows in enumerate((200, 10, 4000)))

    found = scores_of(tmp_path, train, test, result=local_only(partners))

    assert (found.is_boosted, found.best) == (True, "personalised")


def test_the_local_model_is_compared_with_the_global_one_where_that_is_better_than_the_personalised(tmp_path):
    train, test = rows_of(40, 0, interacts=False), rows_of(200, 1, interacts=False)
    np.subtract(1, train.labels, out=train.labels)

    found = scores_of(tmp_path, train, test, result=local_only(rows_of(400, 2, interacts=False)))

    assert (found.best, found.verdict.model, found.verdict.outcome) == ("global", "global", "better")


def test_a_site_with_few_events_is_told_why_it_has_no_verdict(tmp_path):
    rows = rows_of(400, 0, interacts=False)
    chosen = rows.take(np.concatenate([np.flatnonzero(rows.labels == 0)[:100], np.flatnonzero(rows.labels)[:10]]))
    train, test = (chosen.take(np.arange(first, 110, 2)) for first in (0, 1))

    found = scores_of(tmp_path, train, test)

    assert (found.verdict.samples, found.verdict.is_cross_validated) == (110, True)
    shown = final_verdict(found, "personalised", is_table=True)
    assert verdict_text(shown).endswith("20 samples of the rarer class. All samples of one person count as one.")
    assert brief_verdict(shown) == "cannot tell, rare class"


TOKENS_RECIPE = """
import numpy as np

def build_model():
    return {"weight": np.ones((1, 1), "f")}

def load_data(path, split):
    return np.arange(100)

def train(model, data, config):
    pass

def evaluate(model, data, config):
    assert len(data) == 100, "the split was cut"
    return {"eval_loss": model["weight"].item()}
"""


def test_an_own_evaluate_gets_the_whole_split_and_a_model_needs_a_lead_of_one_percent(tmp_path):
    (tmp_path / "own").mkdir()
    (tmp_path / "own" / "recipe.py").write_text(TOKENS_RECIPE)

    def served(spec, *losses):
        candidates = []
        for kind, loss in zip(("global", "personalised", "local-only"), losses, strict=True):
            (tmp_path / kind).write_bytes(serialize({"weight": np.full((1, 1), loss, np.float32)}))
            candidates.append(Candidate(kind, 1, str(tmp_path / kind)))
        job = SiteScoreJob(spec.architecture_id, str(tmp_path / "own"), tuple(candidates), "personalised")
        job = replace(job, manifest=TaskManifest(recipe=spec).to_bytes(), recipe=RecipeRun(installation))
        found = run_site_scores(job, threads=1)
        return found.best, found.verdict and (found.verdict.model, found.verdict.obstacle)

    with trial(tmp_path / "own") as installation:
        spec = replace(tiny_spec(tmp_path / "own"), tensors=table_of({"weight": np.ones((1, 1), "f")}).tensors)
        loop = replace(spec, loop=ModuleSpec(loads_data=True))
        assert served(loop, 0.995, 1, 0.995) == ("personalised", ("personalised", "no losses"))
        assert served(loop, 0.98, 1, 0.975) == ("global", ("global", "no losses"))
        assert served(loop, 0.98, 1, 0.96) == ("local-only", ("global", "no losses"))
        assert served(spec, 0.98, 1, 0.96) == ("personalised", None)  # only the recipe could apply these models


def test_a_site_with_too_few_samples_for_the_label_check_reads_no_model(tmp_path):
    def check(samples):
        save_shard(tmp_path / "data.npz", Shard(rows_of(samples, 0), rows_of(10, 1)))
        joint = JointModel(str(tmp_path / "missing"), (0, 1))
        return run_label_check(LabelJob("linear/1x1x3/2", joint, str(tmp_path / "data.npz")), threads=1)

    assert check(MIN_SAMPLES - 1) == LabelCheck()
    with pytest.raises(FileNotFoundError):
        check(MIN_SAMPLES)
