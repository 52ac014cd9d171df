"""The predictions of the models that need no torch."""

from collections.abc import Callable, Mapping

from bflnode.fl.data.samples import Inputs
from bflnode.fl.models.architectures import SPLINES
from bflnode.fl.models.forest import TREES, forest_outputs
from bflnode.fl.models.gam import GAM, gam_outputs
from bflnode.fl.tensors.weights import Tensors

from .linalg import Array
from .scoring import linear_outputs

OUTPUTS: Mapping[str, Callable[[Tensors, Inputs], Array]] = {
    "linear": linear_outputs,
    SPLINES: linear_outputs,
    TREES: forest_outputs,
    GAM: gam_outputs,
}
"""By the architecture's name: a function that gives the logits (rows, classes), or the predicted values (rows, 1)."""
