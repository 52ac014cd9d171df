"""Personalises a `gam` model. The result is again a `gam` model, and never leaves the site."""

from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.gam import gam_code, gam_outputs
from bflnode.fl.sums.newton.local import MAX_LOGIT, fine_tuned
from bflnode.fl.sums.trees.local import with_site_intercept
from bflnode.fl.tensors.weights import Tensors

MAX_WORK = 5 * 10**7
"""Rows times squared inputs. Beyond this, a path of regressions takes seconds, and only the intercept is fitted."""

MAX_MULTICLASS_ROWS = 600
"""The same limit for three or more classes, whose regressions need many more steps."""


def tuned_gam(model: Tensors, train: LabelledData) -> Tensors:
    """Fine-tune the decision layer, a linear model of the encoded inputs and the global scores."""
    inputs = train.inputs.shape[-1]
    if len(train) * inputs**2 > MAX_WORK or (train.classes > 2 and len(train) > MAX_MULTICLASS_ROWS):
        return with_site_intercept(model, train, gam_outputs)
    code = gam_code(model, train.inputs)
    if np.abs(code[:, inputs:]).max() >= MAX_LOGIT:  # a broken model is ignored, as a linear one is
        model = {**model, **{name: np.zeros_like(model[name]) for name in ("curves", "pairs.cores")}}
        code[:, inputs:] = 0
    decision = {name: model[name] for name in ("decision.bias", "decision.weight")}
    return {**model, **fine_tuned(decision, replace(train, inputs=code.astype(np.float32)[:, None, None]))}
