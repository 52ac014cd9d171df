"""The state's records of the inputs and results of update screening. The rules are in `rounds.screening.verdicts`."""

from dataclasses import dataclass
from typing import Annotated

from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import MAX_CLIENTS, AtMost, Between, BlobId, Hash, Unsigned

NORM_SCALE, COSINE_SCALE = 10**9, 10**4
"""The integers that stand for a norm and a cosine of 1."""

MAX_NORM = 2**53 - 1
"""Larger norms are recorded as this one, about nine million: JSON readers still hold it exactly."""

SUM_SCALE = 1000
"""The integer that stands for 1 in a `SumMeasurement`. The largest norm is then that of nine trillion persons."""

NOISE_DEVIATIONS = 6
"""The standard deviations of noise that the bounds on sums allow."""

RECENT_ROUNDS = 3
"""Screened rounds whose median norms are remembered, so that one round of tiny updates rejects nobody."""

Norm = Annotated[int, Between(0, MAX_NORM)]
"""The L2 norm of an update, in units of 1e-9. A measurement of a sum has units of 1e-3."""

Agreement = Annotated[int, Between(-COSINE_SCALE, COSINE_SCALE)]
"""The cosine similarity of an update and a close peer's update, in units of 1e-4."""

VarianceExponent = Annotated[int, Between(-255, 255)]
"""Log2 of the ratio of a model's BatchNorm variances to the usual ones; see `fl.aggregate.batch_statistics`."""

OUTLYING_EXPONENT = 6
"""A site is told from a variance ratio of 64, which inputs on eight times the scale cause."""

SKETCH_BYTES = 64
Sketch = Annotated[bytes, AtMost(SKETCH_BYTES)]
"""The direction of an update as a count sketch, so that later rounds can compare with it; empty if there is none."""

MIN_SKETCHED_WEIGHTS = 512
"""The sketch of a smaller model would reveal much of its update, and chance would oppose honest sites."""

NO_REPORT, CONFUSED = 0, 0x10
"""The two values of a site's label report. In tasks from edition 7, the lower bits also hold a grade."""

AgreementSum = Annotated[int, Between(-(2**53), 2**53)]
Position = Annotated[int, Between(0, MAX_CLIENTS - 1)]


@dataclass(frozen=True, slots=True)
class SumMeasurement(Record):
    """The measurements of a private sum, divided by its sensitivity: one person adds a norm of at most `SUM_SCALE`."""

    norm: Norm
    noise: Norm
    """The standard deviation of each value's noise, as the vector reports it."""
    deficit: Norm
    """How far the sum of the values that count rows is below zero, scaled to the noise of one value."""
    dimensions: Norm
    """The number of values that have noise in this round."""
    noise_factor: Norm
    """The round's planned noise variance over that of one release with the whole budget, times `SUM_SCALE`."""


@dataclass(frozen=True, slots=True)
class SiteContext(Record):
    """The facts about one client that screening uses, fixed when the round opens."""

    position: Position
    """The client's position in the round."""
    samples: Unsigned
    """The registered sample count, without the cap that applies to weights."""
    previous_base: BlobId
    """The base model of the previous round, from which momentum looks ahead; `NO_BLOB` without momentum."""
    agreement_sum: AgreementSum = 0
    expected_sum: AgreementSum = 0
    """The sum of the median agreements of the rounds in `agreement_sum`."""
    has_trivial_labels: bool = False
    """The task uses label priors and the client has a single class, so its update is unlike the others."""
    label_report: Annotated[int, Between(0, 255)] = 0
    """The site's result of the label check. It comes from the REVEAL, so it is 0 in the state."""
    sketch: Sketch = b""
    """The reference sketch: of the last accepted update, or without `accepted_rounds` of the last tested one."""
    accepted_rounds: Unsigned = 0
    """The number of tested updates accepted since any confirmed opposition; see `rounds.screening.opposition`."""
    is_opposed: bool = False
    """The last tested update was opposed."""
    is_confirmed: bool = False
    """That episode of opposition is confirmed."""
    label_strikes: Unsigned = 0
    """The evidence of earlier rounds against the site's labels, in edition 7; see `label_grades`."""
    is_only_warned: bool = False
    """A label report of the site has no effect; see `rounds.clustering.base_models.only_warned`."""


@dataclass(frozen=True, slots=True)
class ScreenContext(Record):
    """Everything besides the updates that determines the screening of a round."""

    sites: Annotated[tuple[SiteContext, ...], AtMost(MAX_CLIENTS)]
    recent_norm: Norm = 0
    """The largest median norm of the last `RECENT_ROUNDS` screened rounds."""
    peak_norm: Norm = 0
    """The largest median norm of all earlier rounds."""
    is_strict: bool = False
    is_noisy: bool = False
    """The updates contain differential privacy noise."""
    screens_mistakes: bool = False
    """As in the task's terms."""
    checks_labels: bool = False
    """The clients may report a result of the label check."""
    uses_median_statistics: bool = False
    """BatchNorm statistics are aggregated by the median."""
    is_second_version: bool = False
    """The task has the second training version, and with it the screening rules of edition 8."""
    clips_near_median: bool = False
    """Updates are clipped by this round's median norm alone, with the factor of edition 12."""
    sums_epsilon_milli: Unsigned = 0
    """The epsilon of a task whose sums are bounded; 0 where clients send models."""
    is_masked: bool = False
    """Only the total of the sums can be measured."""

    @property
    def is_on_sums(self) -> bool:
        """Whether the clients send vectors of sums instead of models. Only sums with an epsilon are screened."""
        return self.sums_epsilon_milli > 0

    @property
    def uses_sketches(self) -> bool:
        """Whether the round is tested for opposed updates, if its model has `min_sketched_weights`."""
        return self.screens_mistakes and not self.is_noisy

    @property
    def min_sketched_weights(self) -> int:
        """A model with fewer learned weights has no sketches."""
        return MIN_SKETCHED_WEIGHTS if self.is_second_version else 0


@dataclass(frozen=True, slots=True)
class ScreenedUpdate(Record):
    """The measurements of one update, and the verdict on it."""

    position: Position
    norm: Norm
    agreement: Agreement
    limit: Norm
    """A longer update is clipped to this norm."""
    maximum: Norm
    """A longer update is rejected."""
    agreement_sum: AgreementSum
    expected_sum: AgreementSum
    """Both sums as in `SiteContext`, with this round."""
    disagrees: bool = False
    is_omitted: bool = False
    """The update is left out for its direction or its site's labels."""
    fails_label_check: bool = False
    is_opposed: bool = False
    """The update points against the others, or against its site's earlier updates. It then also `disagrees`."""
    variance_exponent: VarianceExponent = 0
    sketch: Sketch = b""
    is_confirmed: bool = False
    """The update is opposed, in an episode that is confirmed; see `rounds.screening.opposition`."""
    label_strikes: Unsigned = 0
    """As in `SiteContext`, with this round."""
    sketch_hash: Hash | None = None
    """Replaces `sketch` in a settled round of the second version, so that re-execution can still check it."""
    sums: SumMeasurement | None = None
    """Set for a vector of sums, which is never clipped. `norm` and both thresholds then have its units."""
    max_noise: Norm = 0
    """A vector of sums that reports more noise is rejected."""

    @property
    def norm_scale(self) -> int:
        """The integer that stands for a norm of 1."""
        return NORM_SCALE if self.sums is None else SUM_SCALE

    @property
    def max_deficit(self) -> int:
        """A vector of sums whose counts are further below zero is rejected."""
        return 0 if self.sums is None else NOISE_DEVIATIONS * min(self.sums.noise, self.max_noise)

    @property
    def has_outlying_statistics(self) -> bool:
        """Whether the BatchNorm statistics suggest inputs on another scale. It has no effect on acceptance or pay."""
        return abs(self.variance_exponent) >= OUTLYING_EXPONENT

    @property
    def is_suspect(self) -> bool:
        """Whether the site's operator should be warned. Clipping alone also happens to honest sites."""
        return not self.is_accepted or self.disagrees or self.has_outlying_statistics

    @property
    def is_oversized(self) -> bool:
        """Whether the update is rejected for its norm, or a vector of sums for its noise or its negative counts."""
        if self.sums is not None and (self.sums.noise > self.max_noise or self.sums.deficit > self.max_deficit):
            return True
        return self.norm > self.maximum

    @property
    def is_accepted(self) -> bool:
        """Whether the update is aggregated."""
        return not (self.is_oversized or self.is_omitted)

    @property
    def is_clipped(self) -> bool:
        """Whether the update is scaled down before it is aggregated."""
        return self.is_accepted and self.norm > self.limit

    @property
    def factor(self) -> float:
        """The scale of an accepted update: one correctly rounded division."""
        return self.limit / self.norm if self.is_clipped else 1.0
