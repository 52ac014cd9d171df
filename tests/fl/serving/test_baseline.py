"""The choice between a linear and a boosted local-only model, and how reports name it."""

from dataclasses import asdict, replace

import numpy as np
import pytest

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.scoring.comparison import compare, mean_comparison
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.scoring.verdict import Measured
from bflnode.fl.serving import baseline
from bflnode.fl.serving.baseline import fit_baseline, fit_linear, on_all_rows, validation_folds
from bflnode.node.reports import comparison_text as text


@pytest.fixture(autouse=True)
def _few_iterations(monkeypatch):
    monkeypatch.setattr(baseline, "ITERATIONS", (20, 40))
    monkeypatch.setattr(baseline, "VALIDATION_ROWS", 200)


def rows_of(rows, seed, classes=2, *, interacts=True):
    random = np.random.default_rng(seed)
    inputs = random.normal(size=(rows, 3)).astype(np.float32)
    inputs[:, 2] = 1
    score = (inputs[:, 0] * inputs[:, 1] if interacts else inputs[:, 0] + inputs[:, 1]) + random.normal(0, 0.2, rows)
    labels, targets = (score > 0) * (classes - 1), (1e6 * score).astype(np.float32) if classes == 1 else None
    return LabelledData(inputs[:, None, None], labels, tuple("abc"[:classes]), targets=targets)


@pytest.mark.parametrize("classes", [1, 2])
@pytest.mark.parametrize(("interacts", "name"), [(True, "boosting"), (False, "linear")])
def test_the_better_model_is_chosen(classes, interacts, name):
    assert fit_baseline(rows_of(800, 0, classes, interacts=interacts)).name == name


@pytest.mark.parametrize("classes", [1, 2, 3])
@pytest.mark.parametrize("interacts", [True, False])
def test_known_weights_give_the_same_baseline_without_boosting(monkeypatch, classes, interacts):
    train, test = (rows_of(400, seed, classes, interacts=interacts) for seed in (0, 1))
    fitted = fit_baseline(train)
    monkeypatch.delattr(baseline, "_Boosting")
    again, shared = fit_baseline(train, known=fitted.weights), fitted.linear(test.inputs)
    assert (again.weights, again.compare(test, shared, None)) == (fitted.weights, fitted.compare(test, shared, None))


def test_a_linear_model_of_other_rows_is_not_taken_as_known():
    train = rows_of(400, 0)
    assert fit_baseline(train, known=fit_baseline(rows_of(30, 1)).weights).name == "boosting"


def test_reports_show_boosting_while_the_released_keys_keep_the_linear_model():
    test, fitted = rows_of(400, 1), fit_baseline(rows_of(800, 0))
    shared = fitted.linear(test.inputs)
    found = fitted.compare(test, shared, None)
    assert replace(found, best_alone=None, verdict=None) == replace(compare(test, shared, None, shared), verdict=None)
    assert (found.better_alone, found.best_alone.better_alone) == ((), ("loss",))
    shown = asdict(found)
    assert text.verdict(shown).startswith("This site does better alone: the global model has loss")
    assert text.baseline_text(shown) == "The local-only baseline is gradient boosting."
    assert text.side_by_side(shown)["local-only AUC"] == f"{found.best_alone.score.auc:.3f}"
    small = fit_baseline(rows_of(30, 0)).compare(test, shared, None)
    assert mean_comparison([found, small]).best_alone.model == "mixed"


@pytest.mark.parametrize("rows", [1, 2, 199])
def test_a_tiny_site_gets_the_linear_model_and_the_reason(rows):
    fitted = fit_baseline(rows_of(rows, 0))
    assert fitted.name == "linear"
    assert fitted.note == "boosting was not tried, because the site has fewer than 200 training rows"


@pytest.mark.parametrize(("rows", "classes"), [(40, 2), (200, 2), (200, 1)])
def test_all_rows_are_predicted_by_fits_without_them(rows, classes):
    train, test = rows_of(rows, 0, classes, interacts=False), rows_of(30, 1, classes, interacts=False)
    persons = np.arange(rows + 60, dtype=np.uint64) // 2
    train, test = replace(train, units=persons[:rows]), replace(test, units=persons[rows::2])
    fitted, seen = fit_baseline(train), []
    tested = Measured.of(fitted.linear(test.inputs), test)

    federated, alone = on_all_rows(
        fitted, train, lambda fold: seen.append(len(fold)) or fit_linear(fold), (tested,) * 2
    )

    assert seen == [rows * 3 // 4] * 4
    assert (alone.samples, len(set(alone.units))) == (rows + 30, rows // 2 + 30)
    assert federated.losses.tolist() == alone.losses.tolist()  # the same model, so the rows are paired
    assert alone.metrics.get("rmse") == (pytest.approx(alone.losses.mean() ** 0.5) if classes == 1 else None)


def test_later_tasks_try_boosting_from_60_rows_on():
    tiny, smallest, small = (fit_baseline(rows_of(rows, 0), boosts_small_sites=True) for rows in (59, 60, 199))
    assert tiny.note == "boosting was not tried, because the site has fewer than 60 training rows"
    assert (smallest.note, small.name) == ("", "boosting")


@pytest.mark.parametrize("rare_rows", [0, 1])
def test_an_absent_or_rare_class_keeps_a_finite_loss(rare_rows):
    train, test = rows_of(600, 0, 3), rows_of(100, 1, 3)
    train.labels[:rare_rows], test.labels[:3] = 1, 1
    found = fit_baseline(train).compare(test, np.zeros((100, 3)), None).best_alone
    assert found.model == "boosting"
    assert found.score.loss < 0.8


def test_one_class_and_constant_inputs_work():
    train = rows_of(300, 0)
    for odd in (replace(train, labels=np.zeros(300, np.int64)), replace(train, inputs=np.zeros_like(train.inputs))):
        assert np.isfinite(fit_baseline(odd).compare(train, np.zeros((300, 2)), None).best_alone.score.loss)


def test_validation_keeps_a_persons_rows_together():
    for train, held in validation_folds(replace(rows_of(600, 0), units=np.arange(600, dtype=np.uint64) // 3)):
        assert not set(train.units) & set(held.units)


def test_a_large_site_is_sampled_and_told(monkeypatch):
    monkeypatch.setattr(baseline, "MAX_CELLS", 23 * 400)
    assert fit_baseline(rows_of(2000, 0)).note == "boosting used 400 of 2,000 training rows"


@pytest.mark.parametrize(("classes", "present"), [(1, [0]), (2, [0, 1]), (3, [0, 2]), (4, [0, 1, 3])])
def test_stored_trees_predict_as_scikit_learn_does_even_at_their_thresholds(classes, present):
    data = rows_of(700, 0, min(classes, 2))
    labels = np.array(present)[(data.labels + (data.inputs[:, 0, 0, 0] > 1)) % len(present)]
    data = replace(data, inputs=data.inputs[..., ::-1].copy(), labels=labels, class_names=tuple("abcd"[:classes]))
    boosting = baseline._Boosting(data)
    tensors = boosting.stored(8)
    edges = tensors["columns.edges"].T[:, None, None].clip(max=9)
    inputs = np.concatenate([data.inputs, edges, np.nextafter(edges, np.float32(-9))])

    outputs = forest_outputs(tensors, inputs)

    if classes == 1:
        assert outputs == pytest.approx(boosting._outputs(inputs), abs=1)  # of values around a million
    else:
        expected = boosting._model.predict_proba(inputs[:, 0, 0, 1:])
        assert np.exp(log_probabilities(outputs[:, present])) == pytest.approx(expected, abs=1e-6)
        assert set(outputs.argmax(axis=1)) <= set(present)
