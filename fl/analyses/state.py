"""The solver state of an analysis, as canonical JSON.

A final state goes to outsiders inside a proof, so it holds only reported numbers. A failure is stored as a code, which
keeps the wording of messages out of consensus.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from bflnode.fl.sums.ring import SpoiltSumError, Vector
from bflnode.fl.sums.task import SumTask

from .limits import MAX_LEVERAGE, MIN_CELL


class Status(StrEnum):
    """Whether an analysis needs another round, has a result, or why it has none."""

    RUNNING = "running"
    FINISHED = "finished"
    FEW_ROWS = "few_rows"
    FEW_SITES = "few_sites"
    RARE_OUTCOME = "rare_outcome"
    RARE_LEVEL = "rare_level"
    NO_VARIATION = "no_variation"
    SPARSE_INTERVAL = "sparse_interval"
    UNDEFINED_VALUE = "undefined_value"
    INVALID_OFFSET = "invalid_offset"
    INVALID_WEIGHT = "invalid_weight"
    FEW_PERSONS = "few_persons"
    UNNAMED_PERSONS = "unnamed_persons"
    FEW_RANDOM_SITES = "few_random_sites"
    SPARSE_HAZARD = "sparse_hazard"
    RARE_ROLE = "rare_role"
    UNEVEN_WEIGHTS = "uneven_weights"
    NOT_A_COUNT = "not_a_count"
    NOT_IMPUTABLE = "not_imputable"
    FEW_MISSING = "few_missing"
    FEW_OBSERVED = "few_observed"
    SPARSE_MISSING = "sparse_missing"
    EXACT_IMPUTATION = "exact_imputation"
    SLOW_IMPUTATION = "slow_imputation"
    ONE_ARM_SITE = "one_arm_site"
    OVERFLOW = "overflow"
    COLLINEAR = "collinear"
    PERFECT_FIT = "perfect_fit"
    SEPARATION = "separation"
    NOT_CONVERGED = "not_converged"
    OUT_OF_ROUNDS = "out_of_rounds"
    OBJECTED = "objected"
    DEPENDENCY_FAILED = "dependency_failed"
    CONTRADICTORY = "contradictory"


class AnalysisError(Exception):
    """The sums show that there can be no result. `terms` are positions among the design's terms."""

    def __init__(self, status: Status, terms: Iterable[int] = ()) -> None:
        super().__init__(status.value)
        self.status, self.terms = status, [int(term) for term in terms]


class ObjectionError(Exception):
    """The site does not release an analysis' next sums. The message is for the site's owner only."""


@dataclass(frozen=True, slots=True)
class Finished:
    """An analysis on whose result another depends: its task, its `engine.AnalysisSteps` and its final state."""

    task: SumTask
    steps: Any
    state: "State"


@dataclass(frozen=True, slots=True)
class State:
    """Named arrays of pooled numbers.

    Attributes:
        rounds: the analysis' successful rounds so far, without the extra stages of disclosure checks.
        sites: the size of the cohort.
        inputs: the analyses that this one `depends_on`, by name. The engine sets them; they are not stored.
        secret: seeds a site's random draws. Only that site sets it, and it is not stored.
        min_cell: with `max_leverage`, the thresholds of that site's owner, which are not stored either.
    """

    status: Status = Status.RUNNING
    rounds: int = 0
    sites: int = 0
    arrays: Mapping[str, Vector] = field(default_factory=dict)
    inputs: Mapping[str, Finished] = field(default_factory=dict, compare=False, repr=False)
    secret: bytes = field(default=b"", compare=False, repr=False)
    min_cell: int = field(default=MIN_CELL, compare=False, repr=False)
    max_leverage: float = field(default=MAX_LEVERAGE, compare=False, repr=False)

    def __getitem__(self, name: str) -> Vector:
        return self.arrays[name]

    def number(self, name: str) -> float:
        """The value of an array of length 1."""
        return float(self.arrays[name][0])

    def updated(self, arrays: Mapping[str, ArrayLike]) -> "State":
        """The state with these arrays added or replaced."""
        added = {name: np.asarray(values, np.float64).ravel() for name, values in arrays.items()}
        return replace(self, arrays={**self.arrays, **added})

    def ended(self, arrays: Mapping[str, ArrayLike], status: Status = Status.FINISHED) -> "State":
        """The final state, which holds only these arrays and the numbers of rows."""
        return replace(self, status=status, arrays={name: self[name] for name in ("rows", "dropped")}).updated(arrays)

    def require_finite(self) -> None:
        """Raise `SpoiltSumError` if a number is not finite."""
        if not all(np.isfinite(values).all() for values in self.arrays.values()):
            raise SpoiltSumError("the sum gives a number that is not finite")

    def to_document(self) -> dict[str, object]:
        """The state as JSON values; raises as `require_finite`."""
        self.require_finite()
        arrays = {name: values.tolist() for name, values in self.arrays.items()}
        return {"status": self.status.value, "rounds": self.rounds, "sites": self.sites, "arrays": arrays}

    def to_bytes(self) -> bytes:
        """The canonical bytes; raises as `require_finite`."""
        return canonical_json(self.to_document())

    @staticmethod
    def from_document(document: Any) -> "State":
        """The inverse of `to_document`; raises `ValueError`."""
        try:
            state = State(Status(document["status"]), int(document["rounds"]), int(document["sites"]))
            return state.updated(document["arrays"])
        except (KeyError, TypeError, AttributeError, OverflowError) as error:
            raise ValueError("the solver state is malformed") from error

    @staticmethod
    def from_bytes(data: bytes) -> "State":
        """Read canonical bytes; empty ones are the state before the first round.

        Raises:
            ValueError: the bytes are not a state.
        """
        if not data:
            return State()
        try:
            state = State.from_document(json.loads(data))
        except RecursionError as error:
            raise ValueError("the solver state is malformed") from error
        if state.to_bytes() != data:
            raise ValueError("the solver state is not canonical")
        return state


def canonical_json(document: Mapping[str, object]) -> bytes:
    """Sorted keys without spaces. Python writes each float as the shortest text that reads back exactly."""
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()
