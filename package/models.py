"""Public API for model architectures and weights; see docs/reference/python-api.md.

Importing this module imports torch.
"""

from bflnode import load_model
from bflnode.fl.models.architectures import Architecture, UnknownArchitecture, architecture
from bflnode.fl.models.networks import Classifier, get_tensors, set_tensors
from bflnode.fl.serving._estimator import SklearnEstimator
from bflnode.fl.serving.loaded_model import LoadedModel
from bflnode.fl.tensors.weights import InvalidWeights

__all__ = [
    "Architecture",
    "Classifier",
    "InvalidWeights",
    "LoadedModel",
    "SklearnEstimator",
    "UnknownArchitecture",
    "architecture",
    "get_tensors",
    "load_model",
    "set_tensors",
]
