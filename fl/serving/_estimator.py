"""A loaded model as a fitted scikit-learn estimator. Importing this imports scikit-learn."""

import logging
from typing import Any, NoReturn, Self

import numpy as np
from numpy.typing import NDArray
from sklearn.base import BaseEstimator
from sklearn.metrics import accuracy_score, r2_score
from sklearn.utils import ClassifierTags, RegressorTags
from sklearn.utils.metaestimators import available_if

from bflnode.fl.scoring.evaluation import log_probabilities

from .given_inputs import shared_tensor
from .model_base import ModelBase

_log = logging.getLogger(__name__)

SHOWN_LABELS = 5
"""Labels that a warning names."""


def _is_classifier(estimator: "SklearnEstimator") -> bool:
    return len(estimator.model.class_names) > 1


class SklearnEstimator(BaseEstimator):  # type: ignore[misc]  # scikit-learn has no type annotations
    """A fitted classifier or regressor for scikit-learn's metrics, scorers, inspection and calibration.

    It adds the tags, `score` and `decision_function` that those tools ask for. `X` is any input that the model's
    `predict` takes, and the parameters have scikit-learn's names.

    Args:
        model: the result of `bflnode.load_model`, or of `TrainingResults.model`.
        prepared: as in the model's `predict`.

    Raises:
        TypeError: `model` is not a loaded model.
        ValueError: the model has neither classes nor a table's numeric target.
    """

    def __init__(self, model: ModelBase, prepared: bool = False) -> None:
        if not isinstance(model, ModelBase):
            raise TypeError(f"this needs a loaded model, not a {type(model).__name__}: give bflnode.load_model(FILE)")
        if not model.class_names:
            raise ValueError("this model has no classes: pass the outputs of its `predict` to a metric yourself")
        self.model, self.prepared = model, prepared

    @property
    def classes_(self) -> NDArray[Any]:
        """The labels in ascending order. A regressor has no such attribute."""
        return self.model.classes_

    def fit(self, X: Any, y: Any = None, **parameters: Any) -> NoReturn:  # noqa: N803, ARG002 - scikit-learn's signature
        """Refuse: cross-validation would otherwise report the scores of a model that it has not trained."""
        raise TypeError(
            "a federated model cannot be refitted: score it on held-out data, or wrap it in "
            "sklearn.frozen.FrozenEstimator for calibration or threshold tuning"
        )

    def predict(self, X: Any) -> NDArray[Any]:  # noqa: N803 - scikit-learn's name
        """Each sample's label from `classes_`, or its value of a numeric target: (samples,)."""
        inputs = self._inputs(X)
        if _is_classifier(self):
            return self.model.predict_labels(inputs, prepared=self.prepared)
        return self.model.outputs(inputs, prepared=self.prepared)[:, 0]

    @available_if(_is_classifier)  # type: ignore[untyped-decorator]  # scikit-learn has no type annotations
    def predict_proba(self, X: Any) -> NDArray[np.float64]:  # noqa: N803 - scikit-learn's name
        """The probabilities (samples, classes) in the order of `classes_`."""
        return self.model.predict_proba(self._inputs(X), prepared=self.prepared)

    @available_if(_is_classifier)  # type: ignore[untyped-decorator]  # scikit-learn has no type annotations
    def decision_function(self, X: Any) -> NDArray[np.float64]:  # noqa: N803 - scikit-learn's name
        """Each class's log-odds against all others (samples, classes); of two classes, the second's (samples,).

        scikit-learn's calibration fits one sigmoid per class to these values. With log-odds, but not with logits or
        probabilities, that fit can leave a calibrated model as it is.
        """
        logs = log_probabilities(self.model.outputs(self._inputs(X), prepared=self.prepared))
        is_top = np.arange(logs.shape[1]) == logs.argmax(axis=1)[:, None]
        others = np.where(is_top, -np.inf, logs)
        # For the most probable class, 1 - p can round to 0, so the other probabilities are summed instead.
        rest = np.where(is_top, np.logaddexp.reduce(others, axis=1, keepdims=True), np.log1p(-np.exp(others)))
        odds: NDArray[np.float64] = logs - rest
        return odds[:, 1] if odds.shape[1] == 2 else odds

    def score(self, X: Any, y: Any, sample_weight: Any = None) -> float:  # noqa: N803 - scikit-learn's name
        """A classifier's accuracy, or a regressor's R². Labels that are not in `classes_` get a warning."""
        if _is_classifier(self):
            known = self.classes_.tolist()
            if unknown := [label for label in dict.fromkeys(np.ravel(y).tolist()) if label not in known]:
                _log.warning(
                    "y has labels such as %r that are not in `classes_`, such as %r, so their samples count as wrong: "
                    "give the labels in that spelling and type, without surrounding spaces",
                    unknown[:SHOWN_LABELS],
                    known[:SHOWN_LABELS],
                )
        metric = accuracy_score if _is_classifier(self) else r2_score
        return float(metric(y, self.predict(X), sample_weight=sample_weight))

    def _inputs(self, given: Any) -> Any:
        """scikit-learn turns tensors into arrays, which an own loop's `forward` would get unconverted."""
        if not self.model._is_own:
            return given
        from .loaded_loop_model import LoadedLoopModel  # imports torch

        if isinstance(self.model, LoadedLoopModel) and isinstance(given, np.ndarray) and given.dtype.kind in "biuf":
            return self.model._placed(shared_tensor(given))
        return given

    def __sklearn_is_fitted__(self) -> bool:
        return True

    def __sklearn_clone__(self) -> Self:
        return self

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        if _is_classifier(self):
            tags.estimator_type, tags.classifier_tags = "classifier", ClassifierTags()
        else:
            tags.estimator_type, tags.regressor_tags = "regressor", RegressorTags()
        tags.input_tags.allow_nan = self.model.schema is not None
        return tags
