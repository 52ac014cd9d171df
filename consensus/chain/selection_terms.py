"""The records of model selection: a task's metric, the sites' reports, and their pooled value.

The rules are in `consensus.rounds.model_selection`.
"""

from dataclasses import dataclass
from typing import Annotated

from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import MAX_CLIENTS, MAX_INTEGER, AtMost, Between, BlobId, Hash, Unsigned

MILLIONTHS = 10**6
"""Units of a metric per 1."""

MAX_METRIC_NAME = 64
"""Characters, as for a recipe's metrics."""

MAX_SELECTION_BYTES = 128
"""A name and five small fields."""

WORD_BYTES = 16
"""A report has two words. The sum of a squared error over many samples, in millionths, does not fit into 64 bits."""

REPORT_BYTES = 2 * WORD_BYTES

ReportBytes = Annotated[bytes, AtMost(REPORT_BYTES)]
"""An encoded `Report`; empty if a site reports nothing."""

_MODULUS = 1 << 8 * WORD_BYTES


@dataclass(frozen=True, slots=True)
class SelectionTerms(Record):
    """The metric by which a task chooses its best model."""

    metric: Annotated[str, AtMost(MAX_METRIC_NAME)]
    is_maximised: bool
    patience: Annotated[int, Between(0, 1_000_000)]
    """Training stops once this many rounds after the best have brought no better model; 0 never stops it."""
    trains: bool
    """False for a task that only evaluates its initial model."""
    compares_same_sites: bool = False
    """Set by the chain: whether the task was published under `EditionRules.compares_same_sites`."""
    min_test_samples: Annotated[int, Between(0, 1_000_000)] = 0
    """The test samples that a report without noise needs; 0 for the nodes' default. Sites enforce it."""


@dataclass(frozen=True, slots=True)
class PooledMetric(Record):
    """The metric of one round's models over the sites that reported it."""

    round: Annotated[int, Between(0, 1_000_000)]
    """The round that made the model; 0 for the initial model."""
    model: BlobId
    """That round's global model."""
    value: Annotated[int, Between(-MAX_INTEGER, MAX_INTEGER)]
    """In millionths."""
    samples: Unsigned
    sites: Annotated[int, Between(1, MAX_CLIENTS)]
    reporters: Hash | None = None
    """The hash of those sites' accounts, in a task that compares only metrics of the same sites."""


@dataclass(frozen=True, slots=True)
class MetricSeries(Record):
    """Pooled metrics of one set of sites, which can be compared with each other."""

    best: PooledMetric
    first_round: Unsigned
    last_round: Unsigned
    length: Unsigned
    since_best: Unsigned
    """The number of its metrics after the best one."""


@dataclass(frozen=True, slots=True)
class Report:
    """A number of test samples, and that number times the metric in millionths. Noise can make both negative."""

    samples: int
    total: int

    def __add__(self, other: "Report") -> "Report":
        return Report.from_bytes(Report(self.samples + other.samples, self.total + other.total).to_bytes())

    def __neg__(self) -> "Report":
        return Report(-self.samples, -self.total)

    def to_bytes(self) -> bytes:
        """Two little-endian words modulo 2^128, in which masks cancel."""
        return b"".join((word % _MODULUS).to_bytes(WORD_BYTES, "little") for word in (self.samples, self.total))

    @staticmethod
    def from_bytes(data: bytes) -> "Report":
        """The signed words of `REPORT_BYTES` bytes."""
        return Report(*(int.from_bytes(word, "little", signed=True) for word in (data[:WORD_BYTES], data[WORD_BYTES:])))
