"""Personalises a `gam` model. The result never leaves the site."""

from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models._gam import gam_code
from bflnode.fl.tensors.weights import Tensors

from .local import fine_tuned


def tuned_gam(model: Tensors, train: LabelledData) -> Tensors:
    """Fine-tune the decision layer, a linear model of the encoded inputs and the global scores."""
    code = gam_code(model, train.inputs).astype(np.float32)
    decision = {name: model[name] for name in ("decision.bias", "decision.weight")}
    return {**model, **fine_tuned(decision, replace(train, inputs=code[:, None, None]))}
