"""Pooled metrics equal those on the pooled test rows, which are all but each site's first."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.data.samples import concatenated
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import parse
from bflnode.fl.train.local import evaluate
from tests.fl.analyses.sites import Study, patients

COLUMNS, DIED, SITE, DAYS = patients(1503)
AGE = COLUMNS["age"]


def linear(weights, biases):
    return {"decision.weight": np.float32(weights)[:, None], "decision.bias": np.float32(biases)}


@pytest.mark.parametrize("bias", [-2.5, -9])
def test_auc_log_loss_and_calibration_also_where_all_risks_are_small(bias):
    risks, died = 1 / (1 + np.exp(-0.04 * AGE[3:] - bias)), DIED[3:]
    wins = risks[died, None] > risks[~died]
    error = np.sqrt(sum(wins.mean(axis=axis).var(ddof=1) / wins.shape[1 - axis] for axis in (0, 1)))

    found = Study({"age": AGE}, DIED, SITE).run("evaluate", linear([0, 0.04], [0, bias]))

    metrics = found["metrics"]
    assert (metrics["auc"], metrics["auc_high"]) == pytest.approx((wins.mean(), wins.mean() + 1.96 * error), abs=5e-4)
    assert metrics["log_loss"] == pytest.approx(-np.log(np.where(died, risks, 1 - risks)).mean())
    assert (metrics["mean_risk"], metrics["observed_rate"]) == pytest.approx((risks.mean(), died.mean()))
    group = found["calibration"][0]
    lowest = np.argsort(risks)[: group["rows"]]
    assert (group["predicted"], group["observed"]) == pytest.approx((risks[lowest].mean(), died[lowest].mean()))


def test_a_numeric_target_gets_errors_in_original_units():
    errors = (50 - 0.5 * AGE - DAYS)[3:]

    found = Study({"age": AGE}, DAYS, SITE, is_scaled=True).run("evaluate", linear([-0.5], [50]))

    squares = (errors**2).mean()
    expected = {"rmse": squares**0.5, "mae": abs(errors).mean(), "mean_error": errors.mean()}
    assert found["metrics"] == pytest.approx({**expected, "r_squared": 1 - squares / DAYS[3:].var()})


def test_a_network_with_three_classes_is_evaluated_and_repeated_persons_are_flagged():
    study, network = Study({"age": AGE / 10 - 6}, np.digitize(AGE, [55, 65]), SITE), architecture("mlp/1x1x1/3")
    units = np.arange(500, dtype=np.uint64) // 2
    study.shards = [replace(shard, test=replace(shard.test, units=units)) for shard in study.shards]
    weights = network.initial_weights(0)

    found = study.run("evaluate", parse(weights, network.table), architecture_id=network.id)

    expected = evaluate(network, weights, concatenated([shard.test for shard in study.shards]))
    assert found["metrics"]["accuracy"] == pytest.approx(expected.accuracy)
    assert found["notes"][0].startswith("The rows belong to 750 persons.")


def test_a_rare_outcome_is_not_scored():
    found = Study({"age": AGE}, np.arange(1503) < 7, SITE).run("evaluate", linear([0, 1], [0, 0]))

    assert (found["failure"], found["metrics"]) == ("rare_outcome", {})
