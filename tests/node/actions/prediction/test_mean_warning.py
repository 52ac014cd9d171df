"""A missed mean travels from the scoring job to the warning of those who export or apply the global model."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.tensors.weights import serialize
from bflnode.node.actions.prediction.local_models import chosen_kind
from bflnode.node.queries.models import _add_means
from bflnode.node.workers.jobs import Candidate, SiteScoreJob
from bflnode.node.workers.scoring_jobs import run_site_scores
from tests.fl.sums.linear_data import sample, true_model

pytestmark = pytest.mark.slow

PRIVATE = SimpleNamespace(terms=SimpleNamespace(epsilon_milli=2000))


@pytest.mark.parametrize(
    ("bias", "which", "is_warned"), [(500, "global", True), (500, "personalised", False), (1000, "global", False)]
)
def test_only_a_global_model_that_misses_the_mean_warns(tmp_path, bias, which, is_warned):
    truth, data, result = true_model(1), tmp_path / "data.npz", tmp_path / "result"
    save_shard(data, Shard(sample(truth, 200), sample(truth, 100, 1)))
    result.write_bytes(serialize({**truth, "decision.bias": truth["decision.bias"] * bias / 1000}))
    common = Candidate("global", 1, str(result), None, "newton-steps")
    candidates = common, replace(common, kind="personalised", is_personalised=True)
    scores = run_site_scores(SiteScoreJob("linear/1x1x4/1", str(data), candidates, "personalised", is_table=True), 1)
    site = {"scores": [{"kind": "personalised"}], "warnings": [], "is_uninformative": False, "best": "personalised"}
    _add_means(site, scores, PRIVATE)
    warnings = []

    chosen_kind({"site": site, "has_prior": True}, which, warnings.append)

    assert [text.partition(":")[0] for text in warnings] == [
        "The global model's predictions are too low on average"
    ] * is_warned
