"""scikit-learn's tools give a loaded model the results of the scikit-learn model that has the same weights."""

import pickle
import re

import numpy as np
import pandas as pd
import pytest
import torch
from scipy.special import logit, softmax
from sklearn.calibration import CalibratedClassifierCV
from sklearn.datasets import load_diabetes
from sklearn.ensemble import VotingClassifier
from sklearn.frozen import FrozenEstimator
from sklearn.inspection import partial_dependence, permutation_importance
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.metrics import accuracy_score, get_scorer, log_loss, roc_auc_score
from sklearn.model_selection import FixedThresholdClassifier, cross_val_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import bflnode
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.models import SklearnEstimator, TableModel
from tests.fl.serving.test_loaded_model import model_file, trained_trees
from tests.installation import ROOT

COLUMNS = tuple(NumberColumn(name=name, centre=60, scale=10) for name in ("age", "weight"))
RANDOM = np.random.default_rng(0)
X = pd.DataFrame(RANDOM.uniform(40, 80, (90, 2)).round(1), columns=["age", "weight"])
RISK = (X["age"] - X["weight"] + RANDOM.normal(0, 5, 90)).to_numpy()
STROKE = ROOT.parent / "shared/data/stroke/ist.csv"


def twins(labels):
    """A loaded model with these classes in this order, scikit-learn's model with its weights, and the targets."""
    y = np.array(labels)[RISK.argsort().argsort() * len(labels) // len(RISK)] if labels else RISK
    scaling = FunctionTransformer(lambda frame: (frame - 60) / 10)
    reference = make_pipeline(scaling, LogisticRegression() if labels else LinearRegression()).fit(X, y)
    rows = np.c_[np.atleast_2d(reference[-1].coef_), np.atleast_1d(reference[-1].intercept_)]
    if labels:
        rows = (np.r_[0 * rows, rows] if len(labels) == 2 else rows)[np.searchsorted(reference.classes_, labels)]
    classes = tuple(TargetClass(name=str(one), values=(str(one),)) for one in labels)
    target = None if labels else NumberColumn(name="risk")
    schema = Schema(target="risk", classes=classes, columns=COLUMNS, version=2, numeric_target=target)
    network = architecture(f"linear/1x1x2/{len(rows)}")
    module = network.load(network.initial_weights(0))
    module.decision.load_state_dict({"weight": torch.tensor(rows[:, :2]), "bias": torch.tensor(rows[:, 2])})
    return bflnode.load_model(model_file(schema, network.id, network.dump(module))), reference, y


def run_manual(model, table, labels):
    example = re.search(r"```python\n(from sklearn.*?)```", (ROOT / "docs/how-to/models.md").read_text(), re.DOTALL)
    exec(example[1], names := {"model": model, "X": table, "y": labels})  # noqa: S102 - the manual's example
    return names


@pytest.mark.parametrize("labels", [("low", "medium", "high"), ("well", "ill"), (10, 9, 2), ()])
def test_scorers_inspection_and_calibration_agree_with_scikit_learns_own_model(labels):
    model, reference, y = twins(labels)
    names = ("accuracy", "neg_log_loss", "roc_auc" if len(labels) == 2 else "roc_auc_ovr") if labels else ("r2",)

    def results(estimator):
        yield [estimator.score(X, y), *(get_scorer(name)(estimator, X, y) for name in names)]
        yield permutation_importance(estimator, X, y, n_repeats=2, random_state=0).importances
        yield partial_dependence(estimator, X, ["age"], grid_resolution=3).average
        if labels:
            assert estimator.classes_.tolist() == sorted(labels)
        if len(labels) == 2:  # with more classes, its `decision_function` gives logits instead of log-odds
            yield estimator.decision_function(X)
            yield CalibratedClassifierCV(FrozenEstimator(estimator), cv=2).fit(X, y).predict_proba(X)

    for found, expected in zip(results(SklearnEstimator(model)), results(reference), strict=True):
        assert found == pytest.approx(expected, abs=1e-4)
    for method in "predict_proba", "decision_function":
        assert hasattr(SklearnEstimator(model), method) == bool(labels)


@pytest.mark.parametrize("has_torch", [True, False])
@pytest.mark.parametrize("labels", [("low", "medium", "high"), ("well", "ill"), (1, 10, 2), (True, False)])
def test_the_models_own_predictions_are_those_of_scikit_learns_model(labels, has_torch):
    model, reference, y = twins(labels)
    if not has_torch:
        network = architecture(f"linear/1x1x2/{len(labels)}")
        model = TableModel(network, network.dump(model.classifier), model.class_names, model.id, model.schema)

    def results(one):
        probabilities = one.predict_proba(X)
        scores = probabilities[:, 1] if len(labels) == 2 else probabilities
        return [accuracy_score(y, one.predict(X)), log_loss(y, scores), roc_auc_score(y, scores, multi_class="ovr")]

    for one in model, pickle.loads(pickle.dumps(model)):
        assert one.classes_.tolist() == reference.classes_.tolist()
        assert one.predict(X).tolist() == reference.predict(X).tolist()
        assert softmax(one.outputs(X), axis=1) == pytest.approx(reference.predict_proba(X), abs=1e-5)
        assert results(one) == pytest.approx(results(reference), abs=1e-5)
    in_task_order = reference.predict_proba(X)[:, np.searchsorted(reference.classes_, labels)]
    assert model.class_names == tuple(map(str, labels))
    assert softmax(model(model.read(X)).tolist(), axis=1) == pytest.approx(in_task_order, abs=1e-5)


@pytest.mark.parametrize("labels", [("well", "ill"), (10, 2)])
def test_a_threshold_is_for_the_tasks_second_class_and_agrees_with_scikit_learns(labels):
    model, reference, y = twins(labels)

    def thresholded(estimator, positive):
        settings = {"threshold": 0.1, "pos_label": positive, "response_method": "predict_proba"}
        return FixedThresholdClassifier(FrozenEstimator(estimator), **settings).fit(X, y).predict(X).tolist()

    assert model.predict(X, threshold=0.1).tolist() == thresholded(reference, labels[1])
    for positive in labels:
        found = model.predict(X, threshold=0.1, positive=positive).tolist()
        assert found == thresholded(SklearnEstimator(model), positive) == thresholded(reference, positive)


def test_a_voting_ensemble_adds_the_probabilities_of_the_same_class():
    model, reference, y = twins((1, 10, 2))
    members = [("federated", FrozenEstimator(SklearnEstimator(model))), ("own", reference)]

    ensemble = VotingClassifier(members, voting="soft").fit(X, y)

    assert ensemble.predict_proba(X) == pytest.approx(reference.predict_proba(X), abs=1e-4)


def test_the_grid_of_a_partial_dependence_is_not_taken_for_another_unit(caplog):
    estimator = SklearnEstimator(twins(("ill", "well"))[0])
    partial_dependence(estimator, X.assign(age=np.linspace(20, 100, len(X))), ["age"], grid_resolution=3)
    assert "unit" not in caplog.text

    estimator.predict_proba(X.assign(age=X["age"] + 35))
    assert "another unit" in caplog.text


def test_the_estimator_refuses_to_be_refitted():
    model, _, y = twins(("well", "ill"))
    with pytest.raises(ValueError, match="cannot be refitted"):
        cross_val_score(SklearnEstimator(model), X, y, cv=2)
    with pytest.raises(TypeError, match="FrozenEstimator"):
        CalibratedClassifierCV(SklearnEstimator(model)).fit(X, y)
    with pytest.raises(TypeError, match="load_model"):
        SklearnEstimator("model.safetensors")


def test_decision_function_gives_log_odds_that_stay_finite_for_certain_predictions():
    model, reference, _ = twins(("low", "medium", "high"))
    estimator = SklearnEstimator(model)
    assert estimator.decision_function(X) == pytest.approx(logit(reference.predict_proba(X)), abs=1e-4)

    model.classifier.decision.weight.data *= 1000
    assert estimator.predict_proba(X).max() == 1
    assert np.isfinite(scores := estimator.decision_function(X)).all()
    assert estimator.classes_[scores.argmax(axis=1)].tolist() == estimator.predict(X).tolist()


def test_score_warns_of_labels_that_are_not_classes(caplog):
    model, reference, y = twins(("well", "ill"))
    spaced = " " + pd.Series(y)

    assert SklearnEstimator(model).score(X, spaced.str.strip()) == reference.score(X, y)
    assert "classes_" not in caplog.text
    assert SklearnEstimator(model).score(X, spaced) == 0
    assert "' ill'" in caplog.text


@pytest.mark.parametrize("labels", [("low", "high"), ("low", "medium", "high")])
def test_the_manuals_examples_run_on_a_real_table_with_whole_ages(labels, tmp_path):
    inputs, progression = load_diabetes(return_X_y=True, as_frame=True, scaled=False)
    inputs = inputs[["age", "bmi", "s5"]].astype({"age": int})
    y = pd.qcut(progression, len(labels), labels).astype(str)
    inputs.assign(y=y)[::2].to_csv(path := tmp_path / "diabetes.csv", index=False)

    names = run_manual(bflnode.load_model(trained_trees(path, TableOptions(target="y"))), inputs[1::2], y[1::2])

    assert names["auc"] > 0.65
    assert names["importance"].importances_mean.argmin() == 0
    assert names["dependence"].grid_values[0].tolist() == sorted(set(inputs["age"][1::2]))


@pytest.mark.slow
@pytest.mark.skipif(not STROKE.is_file(), reason="needs the reference tables in ../shared/data")
def test_the_manuals_calibration_improves_the_probabilities_of_new_patients(tmp_path):
    table = pd.read_csv(STROKE)[["age", "conscious", "subtype", "leg", "died"]]
    table[:1000].to_csv(path := tmp_path / "stroke.csv", index=False)
    model = bflnode.load_model(trained_trees(path, TableOptions(target="died")))
    y = table.pop("died")

    names = run_manual(model, table[1000::4], y[1000::4])

    before, after = (
        log_loss(y[1001::2], names[one].predict_proba(table[1001::2])) for one in ("estimator", "calibrated")
    )
    assert after < before
