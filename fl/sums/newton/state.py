"""The solver state of a Newton task: its arrays, in the order of the fields, as little-endian float64."""

from dataclasses import astuple, dataclass
from math import prod

import numpy as np

from bflnode.fl.sums.linalg import Array

from .design import Design

MAX_MAGNITUDE = 1e40
"""No value of a state is larger, so that a site's arithmetic cannot overflow."""

SCALE_RANGE = (1e-3, 1e3)
"""Every field of `Scales` is clamped to this range."""


class StateError(ValueError):
    """A solver state does not belong to the task, or has values out of range."""


@dataclass(frozen=True, slots=True)
class Scales:
    """Typical magnitudes, from which the clipping bounds follow. Wrong values cost accuracy, never privacy.

    Attributes:
        radius: L2 norm of a row's centred inputs.
        residual: L2 norm of a row's residuals.
        curvature: L2 norm of the derivatives of a row's predictions.
        headroom: the clipping bound, in typical rows.
        calibration: the same for the calibration sums.
    """

    radius: float
    residual: float
    curvature: float
    headroom: float
    calibration: float


@dataclass(frozen=True, slots=True)
class State:
    """What the next round needs. Coefficients are (logits, 1 + inputs), intercept first, for centred inputs.

    Attributes:
        steps: rounds that have succeeded.
        scales: for clipping.
        centre: (inputs,), subtracted from the scaled inputs.
        point: the coefficients at which sites compute their next sums.
        anchor: the running mean of earlier points.
        prior: (inputs,), the prior variance of each input's coefficients.
        sums: (logits, width), the running mean of earlier sums, which estimates the sums at `anchor`.
        noise: (width,), the variance of the noise in `sums`.
    """

    steps: int
    scales: Scales
    centre: Array
    point: Array
    anchor: Array
    prior: Array
    sums: Array
    noise: Array

    def to_bytes(self) -> bytes:
        """Serialise the state; raises `StateError` for a value out of range."""
        arrays = (self.centre, self.point, self.anchor, self.prior, self.sums, self.noise)
        values = np.concatenate([np.array([self.steps, *astuple(self.scales)]), *(one.ravel() for one in arrays)])
        return _checked(values).astype("<f8").tobytes()

    @staticmethod
    def from_bytes(data: bytes, design: Design) -> "State":
        """Parse untrusted bytes; raises `StateError`."""
        inputs, coefficients = (design.inputs,), (design.logits, design.inputs + 1)
        shapes = [
            (1,),
            (5,),
            inputs,
            coefficients,
            coefficients,
            inputs,
            (design.logits, design.width),
            (design.width,),
        ]
        ends = np.cumsum([prod(shape) for shape in shapes])
        if len(data) != 8 * ends[-1]:
            raise StateError(f"the solver state has {len(data)} bytes instead of {8 * ends[-1]}")
        parts = np.split(_checked(np.frombuffer(data, "<f8").astype(np.float64)), ends[:-1])
        steps, scales, *arrays = (part.reshape(shape) for part, shape in zip(parts, shapes, strict=True))
        return State(int(np.clip(steps[0], 1, 2**32)), Scales(*np.clip(scales, *SCALE_RANGE).tolist()), *arrays)


def _checked(values: Array) -> Array:
    if not (np.abs(values) <= MAX_MAGNITUDE).all():
        raise StateError("the solver state has a value out of range")
    return values
