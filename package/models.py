"""Public API for model architectures and weights; see docs/reference/python-api.md.

Names that need torch or scikit-learn import it when they are first used.
"""

import importlib
from typing import TYPE_CHECKING, Any

from bflnode import load_model
from bflnode.fl.models.architectures import Architecture, UnknownArchitecture, architecture
from bflnode.fl.serving._table_model import TableModel
from bflnode.fl.support.dependencies import unmet_dependency
from bflnode.fl.tensors.weights import InvalidWeights

if TYPE_CHECKING:
    from bflnode.fl.models.networks import Classifier, get_tensors, set_tensors
    from bflnode.fl.serving._estimator import SklearnEstimator
    from bflnode.fl.serving.loaded_model import LoadedModel

__all__ = [
    "Architecture",
    "Classifier",
    "InvalidWeights",
    "LoadedModel",
    "SklearnEstimator",
    "TableModel",
    "UnknownArchitecture",
    "architecture",
    "get_tensors",
    "load_model",
    "set_tensors",
]

_LAZY_MODULES = {
    **dict.fromkeys(("Classifier", "get_tensors", "set_tensors"), "bflnode.fl.models.networks"),
    "LoadedModel": "bflnode.fl.serving.loaded_model",
    "SklearnEstimator": "bflnode.fl.serving._estimator",
}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        return getattr(importlib.import_module(_LAZY_MODULES[name]), name)
    except ModuleNotFoundError as error:
        if not (needed := unmet_dependency(error)):
            raise
        raise ModuleNotFoundError(f"{__name__}.{name} needs {needed}", name=error.name) from error


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
