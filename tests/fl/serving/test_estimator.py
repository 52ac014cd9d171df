"""scikit-learn's tools give a loaded model the results of the scikit-learn model that has the same weights."""

import re

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.calibration import CalibratedClassifierCV
from sklearn.ensemble import VotingClassifier
from sklearn.frozen import FrozenEstimator
from sklearn.inspection import partial_dependence, permutation_importance
from sklearn.linear_model import LinearRegression, LogisticRegression
from sklearn.metrics import get_scorer, roc_auc_score
from sklearn.model_selection import cross_val_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import bflnode
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.models import SklearnEstimator
from tests.fl.serving.test_loaded_model import model_file
from tests.installation import ROOT

COLUMNS = tuple(NumberColumn(name=name, centre=60, scale=10) for name in ("age", "weight"))
RANDOM = np.random.default_rng(0)
X = pd.DataFrame(RANDOM.uniform(40, 80, (90, 2)).round(1), columns=["age", "weight"])
RISK = (X["age"] - X["weight"] + RANDOM.normal(0, 5, 90)).to_numpy()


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


@pytest.mark.parametrize("labels", [("low", "medium", "high"), ("well", "ill"), (10, 9, 2), ()])
def test_scorers_inspection_and_calibration_agree_with_scikit_learns_own_model(labels):
    model, reference, y = twins(labels)
    if labels:  # calibration would prefer its `decision_function`, which this hides
        reference = VotingClassifier([("only", reference)], voting="soft").fit(X, y)
    names = ("accuracy", "neg_log_loss", "roc_auc" if len(labels) == 2 else "roc_auc_ovr") if labels else ("r2",)

    def results(estimator):
        yield [estimator.score(X, y), *(get_scorer(name)(estimator, X, y) for name in names)]
        yield permutation_importance(estimator, X, y, n_repeats=2, random_state=0).importances
        yield partial_dependence(estimator, X, ["age"], grid_resolution=3).average
        if labels:
            calibrated = CalibratedClassifierCV(FrozenEstimator(estimator), cv=2)
            assert estimator.classes_.tolist() == sorted(labels)
            yield calibrated.fit(X, y).predict_proba(X)

    for found, expected in zip(results(SklearnEstimator(model)), results(reference), strict=True):
        assert found == pytest.approx(expected, abs=1e-4)
    assert hasattr(SklearnEstimator(model), "predict_proba") == bool(labels)


def test_the_model_keeps_its_order_and_names_the_estimator_once(caplog):
    model, reference, y = twins(("low", "medium", "high"))
    twins(("a", "b"))[0].predict_proba(X)
    example = re.search(r"```python\n(from sklearn.*?)```", (ROOT / "docs/how-to/models.md").read_text(), re.DOTALL)
    exec(example[1], names := {"model": model, "X": X, "y": y})  # noqa: S102 - the manual's example
    assert names["auc"] == pytest.approx(roc_auc_score(y, reference.predict_proba(X), multi_class="ovr"))
    assert "sorted" not in caplog.text

    for _ in range(2):
        assert model.predict_proba(X) == pytest.approx(reference.predict_proba(X)[:, [1, 2, 0]], abs=1e-5)
    assert model.classes_.tolist() == ["low", "medium", "high"]
    assert caplog.text.count("bflnode.models.SklearnEstimator(model)") == 1


def test_the_estimator_refuses_to_be_refitted():
    model, _, y = twins(("well", "ill"))
    with pytest.raises(ValueError, match="cannot be refitted"):
        cross_val_score(SklearnEstimator(model), X, y, cv=2)
    with pytest.raises(TypeError, match="FrozenEstimator"):
        CalibratedClassifierCV(SklearnEstimator(model)).fit(X, y)
    with pytest.raises(TypeError, match="load_model"):
        SklearnEstimator("model.safetensors")
