"""Local fine-tuning, the local-only baseline, and the leave-one-out loss that weighs their fits."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.sums.newton.local import fine_tuned, local_only
from bflnode.fl.sums.newton.local_fit import Problem, fit
from bflnode.fl.sums.scoring import evaluate_linear
from tests.fl.sums.linear_data import sample, true_model

each_target = pytest.mark.parametrize("classes", [1, 2, 3])


def relative_loss(model, truth):
    test = sample(truth, 3000, 1)
    return evaluate_linear(model, test).loss / evaluate_linear(truth, test).loss


@each_target
def test_a_small_site_keeps_a_good_global_model(classes):
    truth = true_model(classes, 20)
    train = sample(truth, 60)
    assert relative_loss(fine_tuned(truth, train), truth) < 1.1 < relative_loss(local_only(train), truth)


@each_target
@pytest.mark.parametrize("factor", [0, -3, 500, 1e30])
def test_a_site_overrules_a_bad_global_model(classes, factor):
    truth = true_model(classes)
    wrong = {name: factor * np.roll(tensor, 1) for name, tensor in truth.items()}
    assert relative_loss(fine_tuned(wrong, sample(truth, 800)), truth) < 1.03


def test_a_site_with_another_base_rate_gets_its_own_intercept():
    truth = true_model(2, offset=1)
    assert relative_loss(fine_tuned(true_model(2), sample(truth, 300)), truth) < 1.03


@each_target
@pytest.mark.parametrize("rows", [1, 30])
def test_identical_rows_give_finite_weights(classes, rows):
    train = sample(true_model(classes), 1).take(np.zeros(rows, np.int64))
    for model in (local_only(train), fine_tuned(true_model(classes), train)):
        assert all(np.isfinite(tensor).all() for tensor in model.values())


def test_a_persons_rows_are_left_out_together():
    truth, persons = true_model(2, 20), np.arange(480) % 60
    train = sample(truth, 60).take(persons)
    together = local_only(replace(train, units=persons.astype(np.uint64)))
    assert relative_loss(together, truth) < 1.3 < relative_loss(local_only(train), truth)


def test_the_leave_one_out_loss_agrees_with_refitting():
    data, zeros = sample(true_model(2), 50), np.zeros((1, 5))
    inputs, labels = np.column_stack([np.ones(50), data.inputs[:, 0, 0]]), data.labels[:, None].astype(float)

    def without(rows):
        return fit(Problem(np.delete(inputs, rows, 0), np.delete(labels, rows, 0), 2), zeros, np.eye(5)[None], zeros)

    logits = np.array([without([row]).coefficients @ inputs[row] for row in range(50)])
    assert without([]).loss == pytest.approx((np.logaddexp(0, logits) - labels * logits).sum(), rel=0.02)
