"""The comparison after each round reuses earlier work, and gives the scores of a computation from scratch."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from bflnode.fl.data.samples import save_shard
from bflnode.fl.models.forest import Forest, forest_outputs
from bflnode.fl.serving.baseline import fit_baseline
from bflnode.fl.sums.trees.incremental import IncrementalOutputs
from bflnode.fl.sums.trees.local import with_site_intercept
from bflnode.fl.tensors.weights import serialize
from bflnode.node.workers import scoring_jobs
from bflnode.node.workers.jobs import CompareJob
from tests.fl.sums.trees.test_trees import fitted, schema_of, sites_of


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_each_tree_and_the_baseline_are_applied_once_per_dataset(classes, tmp_path, monkeypatch):
    engine, _, rounds = fitted(classes)
    data, weights = tmp_path / "data.npz", tmp_path / "model"
    flags = {"is_newton": True, "is_fitted": False, "is_personalised": True, "has_baseline": True}
    job = CompareJob(engine.network.id, str(weights), str(data), **flags)
    walk = Mock(wraps=Forest.nodes)
    monkeypatch.setattr(Forest, "nodes", lambda *arguments: walk(*arguments))
    for site in sites_of(schema_of(classes), 50)[:2]:
        save_shard(data, site)
        baseline, walks = fit_baseline(site.train), 0
        counted = replace(baseline, linear=Mock(wraps=baseline.linear))
        monkeypatch.setattr(scoring_jobs, "fit_baseline", Mock(return_value=counted))
        for model in (one.model for one in rounds):
            outputs = [forest_outputs(one, site.test.inputs) for one in (model, with_site_intercept(model, site.train))]
            weights.write_bytes(serialize(model))
            walk.reset_mock()
            assert scoring_jobs.run_comparison(job).comparison == baseline.compare(site.test, *outputs)
            walks += walk.call_count
        assert (counted.linear.call_count, walks) == (1, 2 * engine.network.trees)


def test_models_that_do_not_continue_each_other_get_their_own_outputs():
    _, sites, rounds = fitted(2)
    apply, inputs, last = IncrementalOutputs(), sites[0].test.inputs, rounds[-1].model
    others = [rounds[0].model, rounds[4].model, fitted(3)[2][-1].model]
    for other in others + [{**last, name: last[name] + 1} for name in last]:
        for model in (last, other):
            assert apply(model, inputs).tobytes() == forest_outputs(model, inputs).tobytes()
