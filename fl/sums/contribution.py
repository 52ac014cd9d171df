"""Contribution evaluation for Newton's method and `gam`: each site's own step takes the place of its model update."""

from collections.abc import Sequence

import numpy as np

from bflnode.fl.aggregate.coalitions import Coalitions
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.gam import GAM
from bflnode.fl.scoring.evaluation import MICRONATS
from bflnode.fl.tensors.weights import Tensors

from .engine import RoundStart
from .gam.engine import gam_engine
from .newton.engine import newton_engine
from .ring import SpoiltSumError, total
from .table_outputs import OUTPUTS
from .task import SumTask

WORST_LOSS = 8.0
"""Bound on one row's loss. The bound of `fl.aggregate.coalitions` would cut every case of a rare outcome, and reward
sites for predicting that there are none."""


def newton_coalitions(task: SumTask, start: RoundStart, vectors: Sequence[bytes]) -> Coalitions:
    """The coalitions of a round, from the sites' encoded vectors. In a spoilt round nobody has contributed.

    Steps are measured from the model that a zero gradient gives. The rest of the round's change, such as round 1's move
    to the base rate, counts for nobody: it would pay a site that sends zeros nearly as much as the others.
    """
    engine = gam_engine(task) if task.method == GAM else newton_engine(task)
    try:
        own = [total([vector], engine.length).values for vector in vectors]
        summed = total(vectors, engine.length)
        idle, _ = engine.site_models(start, summed, [np.zeros(engine.length), summed.values])
        # Only a gam's bias is in the target's units. Measured with the curves, it would hide their length.
        apart = ("decision.bias",) if task.method == GAM else ()
        return Coalitions([idle] * len(own), engine.site_models(start, summed, own), apart=apart)
    except SpoiltSumError:
        unchanged = [start.model] * len(vectors)
        return Coalitions(unchanged, unchanged)


def validation_loss(model: Tensors, data: LabelledData, kind: str = "linear") -> int:
    """The mean bounded loss in micro-nats: log loss, or half the squared error in the targets' standard deviations.

    `kind` is the name of the model's architecture.
    """
    outputs = OUTPUTS[kind](model, data.inputs)
    if data.targets is None:
        losses = np.logaddexp.reduce(outputs, axis=1) - outputs[np.arange(len(outputs)), data.labels]
    else:
        losses = np.square((outputs[:, 0] - data.targets) / (data.targets.std(dtype=np.float64) or 1.0)) / 2
    return round(float(np.minimum(losses, WORST_LOSS).mean()) * MICRONATS)
