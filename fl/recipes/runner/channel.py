"""Messages between bflnode and a recipe's process, on a socket that no print can reach.

u32 little endian: header size | header: JSON, with name, type and shape of each array | the arrays' bytes

Before its response, the recipe's process may send any number of headers with `progress`, and without arrays.
"""

import json
import math
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

Arrays = Mapping[str, NDArray[Any]]

OwnedArrays = dict[str, NDArray[Any]]
"""Writable arrays that nobody else uses. Their consumer removes each one, so that its memory is free for training."""

OnSteps = Callable[[int, int], None]
"""Called with the training steps that are done, and the steps in all."""

MAX_STEPS = 2**40
"""More than any round takes; it bounds the digits that a report of progress can show."""

STEPS_INTERVAL_S = 1.0
"""Between two reports of progress."""

PIECE_ELEMENTS = 2**18
"""In a piece of a received array, which stays in the processor's cache while it is checked and written."""

MAX_HEADER_BYTES = 2**20
"""Room for the 2,048 tensors of a model file."""

MAX_ARRAY_BYTES = 2**30
"""All arrays of a message: the size of the largest file that a network stores."""

MAX_MODELS = 3
"""In a message of bflnode's own training: the update, the personalised model and its moving average."""

MAX_METRICS = 32
"""Per call: each is stored in the journal for every round."""

MAX_METRIC_NAME = 64
"""Characters; the name is a column heading."""

RECEIVED_PREFIX = "received/"
"""Marks a metric of training that rates the received model, for a recipe that evaluates in the same call."""

WARNING_PREFIX = "bflnode warning: "
"""Marks the lines of a recipe's log that `recipe check` shows."""

ALERT_PREFIX = f"! {WARNING_PREFIX}"
"""Marks the warnings that nodes, testnets and experiments show too."""

MISSING_PREFIX = "The recipe did not find: "
"""Begins a line of the log with the absolute path of a file, or the name of a Hugging Face model."""

_DTYPES: Mapping[str, np.dtype[Any]] = {kind: np.dtype(kind) for kind in ("<f4", "<i8")}


class Fault(Enum):
    """Kinds of failure. Other people may see these fixed texts, and nothing else."""

    EXCEPTION = "raised an exception"
    IMPORT = "needs a package that its Python lacks"
    INTERFACE = "does not have the required interface"
    MEMORY = "ran out of memory"
    DEVICE = "found no usable GPU"
    TIMEOUT = "timed out"
    EXITED = "crashed"
    KILLED = "was killed, possibly for lack of memory,"
    PROTOCOL = "sent a malformed response"
    MODEL = "builds another model than the task's"
    TENSORS = "returned tensors with wrong names, types or shapes"
    TOO_LARGE = "returned more than 1 GiB"
    NOT_FINITE = "returned a NaN or an infinity"
    METRICS = "returned invalid metrics"
    SAMPLES = "found no training samples"
    UNMASKED = "needs secure aggregation, which the task lacks,"
    UNSUPPORTED = "uses an unsupported feature of its framework"
    FROZEN = "builds other frozen (pretrained) weights than the task's"
    UNTRAINABLE = "has an unusable model or dataset"


class Failure(Exception):
    """A failed call. The message is a detail for the owner's log."""

    def __init__(self, fault: Fault, detail: str = "") -> None:
        super().__init__(detail)
        self.fault = fault


class NoEvaluation(Failure):
    """The recipe turns out not to evaluate, which is no failure if the evaluation was optional."""


@dataclass(frozen=True, slots=True)
class PiecewiseArray:
    """An array that is never in memory as a whole. `pieces` gives consecutive ranges of its flattened elements."""

    dtype: np.dtype[Any]
    shape: tuple[int, ...]
    pieces: Callable[[], Iterable[NDArray[Any]]]


AnyArrays = Mapping[str, NDArray[Any] | PiecewiseArray]


def warn(text: str) -> None:
    """Write a warning for the data owner to the recipe's log."""
    print(f"{WARNING_PREFIX}{text}", file=sys.stderr)


def alert(text: str) -> None:
    """Warn that a running task's result is affected. The text reaches the node's log, so it must not quote data."""
    print(f"{ALERT_PREFIX}{text}", file=sys.stderr)


class Channel:
    """One end of the socket. Methods raise `EOFError`, `ConnectionError`, `TimeoutError` or `Failure`.

    Attributes:
        deadline: by `time.monotonic`; None to wait without limit.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.deadline: float | None = None
        self._steps_sent_at = -math.inf

    def send(self, header: Mapping[str, Any], arrays: AnyArrays) -> None:
        """Send a header with float32 and int64 arrays."""
        listed = [(name, array.dtype.str, array.shape) for name, array in arrays.items()]
        text = json.dumps({**header, "arrays": listed}).encode()
        self._timed().sendall(len(text).to_bytes(4, "little") + text)
        for array in arrays.values():
            for piece in array.pieces() if isinstance(array, PiecewiseArray) else [array]:
                self._timed().sendall(np.ascontiguousarray(piece).reshape(-1).view(np.uint8).data)

    def send_steps(self, done: int, steps: int) -> None:
        """Report the progress of training. A report that follows too soon is dropped, unless it is the last."""
        if done == steps or time.monotonic() - self._steps_sent_at >= STEPS_INTERVAL_S:
            self._steps_sent_at = time.monotonic()
            self.send({"progress": [done, steps]}, {})

    def receive(self, models: int = 1, on_steps: OnSteps | None = None) -> tuple[dict[str, Any], OwnedArrays]:
        """The next header, and its writable arrays in the sender's order. The size limits are per model.

        Reports of progress before it go to `on_steps`. They do not move the deadline.
        """
        header, listed = self.receive_piecewise(models, on_steps)
        try:
            return header, {name: self._read_array(one.dtype, one.shape) for name, one in listed.items()}
        except ValueError as error:  # a shape that NumPy cannot hold
            raise Failure(Fault.PROTOCOL, repr(error)) from error

    def receive_piecewise(
        self, models: int = 1, on_steps: OnSteps | None = None
    ) -> tuple[dict[str, Any], dict[str, PiecewiseArray]]:
        """`receive` that leaves the arrays in the socket. The caller must read all their pieces, once and in order."""
        while True:
            header, arrays = self._read_header(models)
            if "progress" not in header:
                return header, arrays
            match header["progress"]:
                case [int(done), int(steps)] if not arrays and 0 <= done <= steps and 0 < steps <= MAX_STEPS:
                    if on_steps is not None:
                        on_steps(int(done), int(steps))
                case _:
                    raise Failure(Fault.PROTOCOL, "A report of progress is not two counts of steps.")

    def _read_header(self, models: int) -> tuple[dict[str, Any], dict[str, PiecewiseArray]]:
        size_bytes = int.from_bytes(self._read(4), "little")
        if size_bytes > models * MAX_HEADER_BYTES:
            raise Failure(Fault.PROTOCOL, f"The header has {size_bytes} bytes.")
        try:
            header, arrays, total_bytes = json.loads(bytes(self._read(size_bytes))), {}, 0
            for name, kind, sides in header["arrays"]:
                shape, dtype = tuple(map(int, sides)), _DTYPES[kind]
                if str(name) in arrays or min(shape, default=0) < 0:
                    raise Failure(Fault.PROTOCOL, "An array is listed twice, or has a negative size.")
                total_bytes += math.prod(shape) * dtype.itemsize
                if total_bytes > models * MAX_ARRAY_BYTES:
                    raise Failure(Fault.TOO_LARGE, "Exchange only the trained tensors: define get_weights(model).")
                arrays[str(name)] = PiecewiseArray(dtype, shape, partial(self._read_pieces, dtype, math.prod(shape)))
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
            raise Failure(Fault.PROTOCOL, repr(error)) from error
        return header, arrays

    def _read_pieces(self, dtype: np.dtype[Any], elements: int) -> Iterator[NDArray[Any]]:
        """Raises no `OSError`, which a caller that writes the pieces would take for a failure of its disk."""
        try:
            for first in range(0, elements, PIECE_ELEMENTS):
                yield self._read_array(dtype, (min(PIECE_ELEMENTS, elements - first),))
        except TimeoutError:
            raise Failure(Fault.TIMEOUT, "Stopped while it returned its tensors.") from None
        except ConnectionError:
            raise EOFError from None

    def _read_array(self, dtype: np.dtype[Any], shape: tuple[int, ...]) -> NDArray[Any]:
        return np.frombuffer(self._read(math.prod(shape) * dtype.itemsize), dtype).reshape(shape)

    def _read(self, size_bytes: int) -> memoryview:
        content = rest = np.empty(size_bytes, np.uint8).data  # unlike a bytearray, it is not filled with zeros first
        while rest:
            count = self._timed().recv_into(rest)
            if not count:
                raise EOFError
            rest = rest[count:]
        return content

    def _timed(self) -> socket.socket:
        if self.deadline is not None:
            left_s = self.deadline - time.monotonic()
            if left_s <= 0:
                raise TimeoutError
            self._connection.settimeout(None if math.isinf(left_s) else left_s)
        return self._connection


def require_like(found: AnyArrays, expected: AnyArrays, fault: Fault) -> None:
    """Raise `Failure` unless both have the same names, types and shapes."""
    for name in (*expected, *found):
        kinds = [(side[name].dtype, side[name].shape) if name in side else () for side in (found, expected)]
        if kinds[0] != kinds[1]:
            has, wanted = (" ".join(map(str, kind)) or "absent" for kind in kinds)
            raise Failure(fault, f"Tensor {name} is {has} in the recipe, but {wanted} in the task's model.")
