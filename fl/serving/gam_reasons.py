"""Explains the predictions of a `gam` model by its own terms, which add up to the score. No torch."""

from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import Inputs, as_float
from bflnode.fl.models.forest import BLOCK_ROWS
from bflnode.fl.models.gam import Gam, cells, spans
from bflnode.fl.scoring.decision_rule import Prediction
from bflnode.fl.tensors.weights import Tensors


def with_contributions(prediction: Prediction, model: Tensors, inputs: Inputs, columns: int) -> Prediction:
    """The prediction with a reason per column: its curve, half of each of its pairs, and a site's linear term.

    With the intercept they add up to the predicted value, or to the log-odds of the predicted class against the most
    probable other class.
    """
    gam, rows = Gam.of(model), np.arange(len(inputs))
    layer = np.column_stack([model["decision.weight"], model["decision.bias"]]).astype(np.float64)
    others = prediction.probabilities.copy()
    others[rows, prediction.labels] = -1
    rivals, parts = others.argmax(axis=1), spans([column.inputs for column in gam.columns])
    reasons, intercepts = np.zeros((len(inputs), max(columns, len(parts)))), np.zeros(len(inputs))
    for start in range(0, len(inputs), BLOCK_ROWS):
        span = slice(start, start + BLOCK_ROWS)
        chosen = layer[prediction.labels[span]]
        rival = layer[rivals[span]]
        weights = chosen - rival * (len(layer) > 1)
        encoded, intercepts[span] = as_float(inputs[span])[:, 0, 0], weights[:, -1]
        for index, part in enumerate(parts):
            reasons[span, index] = (encoded[:, part] * weights[:, part]).sum(axis=1)
        for members, scores in gam.terms(cells(gam.columns, inputs[span])):
            share = (scores * weights[:, encoded.shape[1] : -1]).sum(axis=1) / len(members)
            for index in members:
                reasons[span, index] += share
    return replace(prediction, reasons=reasons[:, :columns], _intercepts=intercepts, _rivals=rivals)
