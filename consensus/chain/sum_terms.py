"""The terms of a task whose clients send vectors that are summed, instead of models that are compared.

The rules of such a task's learning rounds are in `consensus.rounds.sums`, its arithmetic is in `fl.sums`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from types import MappingProxyType
from typing import Annotated

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import AtMost, Between, BlobId

from .edition import EditionRules

MAX_COHORT = 64
"""Clients of a masked round. Each derives a mask for every other one, and one drop-out repeats the attempt."""

MAX_SELECTED_COLUMNS = 256
"""Columns that an analysis can select by position; they are part of the task's record."""

MAX_SUM_TERMS_BYTES = 1024
"""Three bytes for each selected column, and the other fields."""

FIRST_VERSION, STAGED_VERSION, THIRD_VERSION, LATEST_VERSION = 1, 2, 3, 4
"""Versions of the statistics of analyses. A corrected statistic gets a new one, so that old tasks re-execute."""

SECOND_TREE_VERSION = 2
"""The version of boosted trees that the chain gives new tasks from edition 6 on."""

MAX_STAGES = 16
"""Rounds of disclosure checks in one task; an analysis has at most four so far."""

MAX_REPORT_TIMES = 24
"""As many as a survival curve has intervals. With 256 columns, they still fit into `MAX_SUM_TERMS_BYTES`."""

MAX_REPORT_TIME_MILLI = 10**13
"""Three centuries, if follow-up is measured in seconds."""

CLASS_MEANS_ROUNDS = 3
"""The centre, the class sums and the calibration. Each has a fixed part of the privacy budget."""

NO_PLAN = BlobId(bytes(32))
"""The id of an absent file."""


class Method(IntEnum):
    """The algorithm that computes the vectors and processes their sum."""

    MEAN = 0
    """Model updates after local training, for FedAvg under secure aggregation."""
    NEWTON = 1
    """Gradients and curvature of a linear prediction model."""
    DESCRIBE = 2
    LINEAR = 3
    LOGISTIC = 4
    COX = 5
    EVALUATE = 6
    POISSON = 7
    CLASS_MEANS = 8
    """Sums of embeddings per class, with noise, for the linear head of an encoder."""
    TREES = 9
    """Histograms of residuals, for gradient-boosted trees."""
    GAM = 10
    """Counts and then gradients, with noise, for a generalised additive model with pairwise interactions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodRules:
    """The consensus rules of a method on sums. `fl.formulas.analysis_registry` has the other properties of analyses.

    Attributes:
        is_enabled: reads the edition flag from which a task may choose the method.
        is_analysis: the result is a table of statistics instead of a model.
        needs_schema: the method works only on tables.
        has_curves: a task may choose the times at which survival is reported.
        takes_epsilon: an analysis has a differentially private form.
        is_bounded: with an epsilon, a site's registered count limits its vector; see `rounds.screening.sum_bounds`.
    """

    is_enabled: Callable[[EditionRules], bool]
    is_analysis: bool = True
    needs_schema: bool = True
    has_curves: bool = False
    takes_epsilon: bool = False
    is_bounded: bool = False


def analysis_version(rules: EditionRules) -> int:
    """The latest version of the statistics that a chain with these rules accepts."""
    if rules.has_fourth_analysis_version:
        return LATEST_VERSION
    if rules.has_third_analysis_version:
        return THIRD_VERSION
    return STAGED_VERSION if rules.has_analysis_versions else FIRST_VERSION


def _has_sums(rules: EditionRules) -> bool:
    return rules.has_sums


METHOD_RULES: Mapping[Method, MethodRules] = MappingProxyType(
    {
        Method.MEAN: MethodRules(is_enabled=_has_sums, is_analysis=False, needs_schema=False),
        Method.NEWTON: MethodRules(is_enabled=_has_sums, is_analysis=False, is_bounded=True),
        Method.DESCRIBE: MethodRules(is_enabled=_has_sums, has_curves=True, takes_epsilon=True),
        Method.LINEAR: MethodRules(is_enabled=_has_sums),
        Method.LOGISTIC: MethodRules(is_enabled=_has_sums),
        Method.COX: MethodRules(is_enabled=_has_sums, has_curves=True),
        Method.EVALUATE: MethodRules(is_enabled=_has_sums, needs_schema=False, takes_epsilon=True),
        Method.POISSON: MethodRules(is_enabled=lambda rules: rules.has_poisson),
        Method.TREES: MethodRules(is_enabled=lambda rules: rules.has_trees, is_analysis=False),
        Method.GAM: MethodRules(is_enabled=lambda rules: rules.has_gam, is_analysis=False, is_bounded=True),
        Method.CLASS_MEANS: MethodRules(
            is_enabled=lambda rules: rules.has_class_means, is_analysis=False, needs_schema=False, is_bounded=True
        ),
    }
)


@dataclass(frozen=True, slots=True)
class SumTerms(Record):
    """The method, vector size and privacy settings of a task on sums."""

    method: Method
    update_bytes: Annotated[int, Between(1, MAX_BLOB_BYTES)]
    """Size of a client's vector."""
    is_masked: bool = False
    """Secure aggregation: only the sum of the vectors is readable."""
    colluders: Annotated[int, Between(0, MAX_COHORT - 2)] = 1
    """Clients that may pool their secrets without learning a single vector."""
    shares_noise: bool = False
    """Clients whose own policy allows it add only their share of the noise."""
    has_site_effects: bool = True
    """An analysis fits an intercept, or a baseline hazard, for each site."""
    columns: Annotated[tuple[Annotated[int, Between(0, 65_535)], ...], AtMost(MAX_SELECTED_COLUMNS)] = ()
    """Positions of the schema's columns that an analysis uses, ascending; empty for all."""
    version: Annotated[int, Between(FIRST_VERSION, LATEST_VERSION)] = FIRST_VERSION
    """The version of an analysis' statistics or of boosted trees, which all sites and validators compute."""
    report_times_milli: Annotated[
        tuple[Annotated[int, Between(1, MAX_REPORT_TIME_MILLI)], ...], AtMost(MAX_REPORT_TIMES)
    ] = ()
    """When survival is reported, in thousandths of the follow-up time's unit, ascending; empty for an even grid."""
    plan: BlobId = NO_PLAN
    """The file that lists the task's analyses, of which `method` is the first. Consensus never reads it."""
    stages: Annotated[int, Between(0, MAX_STAGES)] = 0
    """How many of the specification's rounds are for an analysis' disclosure checks, and not for its fit."""

    @property
    def is_analysis(self) -> bool:
        """Whether the result is a table of statistics instead of a model."""
        return METHOD_RULES[self.method].is_analysis

    @property
    def min_cohort(self) -> int:
        """The fewest clients of a masked round: two must remain when the colluders subtract their own vectors."""
        return self.colluders + 2
