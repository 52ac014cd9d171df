"""Removes one site's last contribution from a global model, which gives the other sites' joint model. No torch."""

from dataclasses import dataclass

import numpy as np

from bflnode.fl.models.roles import TensorRoles
from bflnode.fl.tensors.arithmetic import rounded, shifted
from bflnode.fl.tensors.parts import ComputedModel, Part, part_of
from bflnode.fl.tensors.weights import Tensor, Tensors, table_of


@dataclass(frozen=True, slots=True)
class Influence:
    """How one site's model entered a weighted mean.

    Attributes:
        ratio: its weight divided by the total weight of the other sites.
        server_step: the server learning rate.
        class_ratios: `ratio` for each row of the classifier head, if rows are averaged over their class's holders.
    """

    ratio: float
    server_step: float
    class_ratios: tuple[float, ...] = ()


def leave_one_out(common: Tensors, sent: Tensors, base: Tensors, influence: Influence, roles: TensorRoles) -> Tensors:
    """The global model `common` as the other sites alone would have made it. Statistics and integers stay.

    `sent` is the site's model as it was aggregated, after any compression and clipping, and `base` its base model.
    """
    joint: dict[str, Tensor] = dict(common)
    for name, tensor in common.items():
        if tensor.dtype != np.float32 or name in roles.statistics:
            continue
        own = shifted(base[name], influence.server_step, sent[name], base[name])
        if name in roles.class_rows and len(tensor) == len(influence.class_ratios):
            ratios = np.reshape(influence.class_ratios, (-1, *[1] * (tensor.ndim - 1)))
            joint[name] = rounded(tensor + ratios * (tensor.astype(np.float64) - own))
        else:
            joint[name] = shifted(tensor, influence.ratio, tensor, own)
    return joint


def lazy_leave_one_out(
    common: Tensors, sent: Tensors, base: Tensors, influence: Influence, roles: TensorRoles
) -> ComputedModel:
    """`leave_one_out`, computed part by part when it is read. Only the head, with its ratio per row, is in memory."""

    def computed(part: Part) -> Tensors:
        return leave_one_out(part_of(common, part), part_of(sent, part), part_of(base, part), influence, roles)

    head = computed(dict.fromkeys(roles.class_rows))

    def joint(part: Part) -> Tensors:
        of_head = {name: span for name, span in part.items() if name in head}
        return {**computed({name: span for name, span in part.items() if name not in head}), **part_of(head, of_head)}

    return ComputedModel(table_of(common), joint)
