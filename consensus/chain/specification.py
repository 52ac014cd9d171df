"""What a requester asks for: a task's model, data, rule, training, deadlines and reward.

What belongs here: the record, its choices, and the rules that span its fields. How a task then goes is in `task` and
`registration`; what is agreed about pay and election beside it in `terms`.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from types import MappingProxyType
from typing import Annotated, NamedTuple, TypedDict

from bflnode.consensus.codec.blob import MAX_BLOB_BYTES
from bflnode.consensus.codec.records import Record
from bflnode.consensus.codec.types import MAX_CLASSES, MAX_CLIENTS, Amount, AtMost, Between, BlobId

from .edition import EditionRules, in_every_edition

MAX_CLUSTERS = 32
"""The most clusters of a task. Dividing 256 clients without any groups into so many takes every node about 8 s."""

MAX_ADAPTIVE_CLUSTERS = 8
"""The most clusters that the data may choose. Each costs a model, and every node tries each smaller number too."""

MAX_PHASE_MS = 30 * 86_400_000
"""Longest phase: a month is far beyond any training, and sums with it stay far from the largest integer."""

PERMILLE = 1000
"""A whole, in the unit of shares and factors."""

MAX_HOSTILE_PERMILLE = 499
"""No combination withstands a half."""

MAX_CLIP_PERMILLE = 1_000_000
"""A thousand median steps clip nothing any more."""

MAX_STEP_PERMILLE = 10_000
"""Ten times the way; learning collapses from about three times on."""

MAX_MOMENTUM_PERMILLE = PERMILLE
"""The whole way again. Outputs have this times their step for a momentum: above 1 they swing ever further."""

PhaseMilliseconds = Annotated[int, Between(1, MAX_PHASE_MS)]
"""Length of a phase: at least 1, so that the clock can't pass through all of them at once."""


class FieldFault(NamedTuple):
    """A rule that is broken: the field by its path, what is wrong there, and what to do about it."""

    field: str
    text: str
    remedy: str


class ProbeMode(IntEnum):
    """Where the samples come from that PAA's prototypes are computed on."""

    PUBLIC = 0
    """Drawn from the task's probe set by a seed that is known only after REVEAL."""
    AGGREGATOR = 1
    """The paper's: samples of one category of the aggregator's own data, published after REVEAL."""


class Weighting(IntEnum):
    """Weights of the models in FedAvg within a cluster."""

    UNIFORM = 0
    SAMPLES = 1


class StrategyId(IntEnum):
    """The on-chain id of an aggregation strategy. Under each one, clusters decide the packing queue and the pay."""

    PAA = 0
    """Prototype-based aggregation (BFLN, section 4.2): each cluster's model is the aggregate of its members' models."""
    PRIOR_ROWS = 1
    """Each row of the classifier head is aggregated over the clients that hold its class. The other tensors mix the
    global and the cluster's aggregate. Clients train with logit adjustment by their label prior, which stays local.
    """


class Similarity(IntEnum):
    """What clients are compared by: where the matrix comes from that decides clusters, queue and pay."""

    PROTOTYPES = 0
    """BFLN's: what models make of a probe."""
    UPDATES = 1
    """How representations differ from what was received; needs no probe."""


class AggregationFunctionId(IntEnum):
    """The on-chain id of an aggregation function: the mean or a robust alternative; see `fl.aggregate.robust`."""

    MEAN = 0
    """FedAvg's mean: the only one that takes weights."""
    MEDIAN = 1
    TRIMMED_MEAN = 2
    KRUM = 3
    MULTI_KRUM = 4
    NORM_CLIPPING = 5


class StrategyDefaults(TypedDict):
    """The fields of a task whose defaults depend on its aggregation strategy."""

    step_permille: int
    momentum_permille: int
    shared_permille: int
    similarity: Similarity


@dataclass(frozen=True, slots=True, kw_only=True)
class StrategyRules:
    """The consensus rules of an aggregation strategy. `fl.aggregate.registry` has its other properties.

    Attributes:
        is_enabled: reads the edition flag from which a task may choose the strategy.
        defaults: for new tasks.
        mixes_global_model: every cluster model contains the global model, so `shared_permille` applies.
        queues_only_centroids: only each cluster's most central validators join the packing queue.
    """

    is_enabled: Callable[[EditionRules], bool]
    defaults: StrategyDefaults
    mixes_global_model: bool = False
    queues_only_centroids: bool = False


STRATEGY_RULES: Mapping[StrategyId, StrategyRules] = MappingProxyType(
    {
        StrategyId.PAA: StrategyRules(
            is_enabled=in_every_edition,
            defaults=StrategyDefaults(
                step_permille=PERMILLE, momentum_permille=0, shared_permille=PERMILLE, similarity=Similarity.PROTOTYPES
            ),
            queues_only_centroids=True,
        ),
        StrategyId.PRIOR_ROWS: StrategyRules(
            is_enabled=in_every_edition,
            defaults=StrategyDefaults(
                step_permille=1250, momentum_permille=700, shared_permille=300, similarity=Similarity.UPDATES
            ),
            mixes_global_model=True,
        ),
    }
)
"""The defaults of PAA are the paper's, and those of PRIOR_ROWS come from this project's experiments."""

COMBINATION_FLAGS: Mapping[AggregationFunctionId, Callable[[EditionRules], bool]] = MappingProxyType(
    {
        AggregationFunctionId.MEAN: in_every_edition,
        AggregationFunctionId.MEDIAN: in_every_edition,
        AggregationFunctionId.TRIMMED_MEAN: in_every_edition,
        AggregationFunctionId.KRUM: in_every_edition,
        AggregationFunctionId.MULTI_KRUM: in_every_edition,
        AggregationFunctionId.NORM_CLIPPING: in_every_edition,
    }
)
"""Reads the edition flag from which a task may choose each aggregation function."""


@dataclass(frozen=True, slots=True)
class Deadlines(Record):
    """How long each phase may last, in header time, and how long it stays open for stragglers.

    Once most clients have acted, a phase ends `max(grace_floor_ms, elapsed * grace_permille / 1000)` after that moment,
    or later for who usually needs longer; at its deadline at the latest. A masked REVEAL needs every client that
    committed, so it has no grace period. See `stragglers`.
    """

    registration_ms: PhaseMilliseconds
    commit_ms: PhaseMilliseconds
    reveal_ms: PhaseMilliseconds
    available_ms: PhaseMilliseconds
    aggregate_ms: PhaseMilliseconds
    attest_ms: PhaseMilliseconds
    grace_permille: Annotated[int, Between(0, 100_000)]
    grace_floor_ms: Annotated[int, Between(0, MAX_PHASE_MS)]


@dataclass(frozen=True, slots=True)
class TaskSpecification(Record):
    """What a requester asks for. What a new one has by default is in `genesis`."""

    name: Annotated[str, AtMost(64)]
    architecture: Annotated[str, AtMost(64)]
    """Names a built-in model with its exact tensor table."""
    classes: Annotated[int, Between(1, MAX_CLASSES)]
    model_bytes: Annotated[int, Between(1, MAX_BLOB_BYTES)]
    """Size of a model's file."""
    initial_model: BlobId
    rounds: Annotated[int, Between(1, 1_000_000)]
    reward: Amount
    """Of each learning round."""
    clients_start: Annotated[int, Between(1, MAX_CLIENTS)]
    """How many are expected: the first learning round waits for them until registration is extended."""
    clients_min: Annotated[int, Between(1, MAX_CLIENTS)]
    """How many the requester insists on: must be registered for a learning round to open, and included for it to be
    paid. A network that is to survive dropouts sets it well below `clients_start`."""
    clients_max: Annotated[int, Between(1, MAX_CLIENTS)]
    clusters: Annotated[int, Between(1, MAX_CLUSTERS)]
    """How many are looked for: there are fewer where there are fewer clients or models don't differ."""
    rho: Annotated[int, Between(1, 8)]
    """Exponent of the cluster's size in payouts."""
    psi: Annotated[int, Between(1, 4096)]
    """Samples of a probe."""
    probe_mode: ProbeMode
    probe_set: BlobId
    """Zero where there is none, as is `validation_set`."""
    validation_set: BlobId
    weighting: Weighting
    rule: StrategyId
    """The paper's is PAA, with the MEAN, a whole step, no momentum, all shared, and PROTOTYPES."""
    combination: AggregationFunctionId
    hostile_permille: Annotated[int, Between(0, MAX_HOSTILE_PERMILLE)]
    """Share of the models that trimming and Krum count on being hostile."""
    clip_permille: Annotated[int, Between(1, MAX_CLIP_PERMILLE)]
    """The longest step under norm clipping, in thousandths of the median one."""
    step_permille: Annotated[int, Between(1, MAX_STEP_PERMILLE)]
    """How far an output goes from what was received towards the combination; 1000 is all the way."""
    momentum_permille: Annotated[int, Between(0, MAX_MOMENTUM_PERMILLE)]
    """How far a client goes on from what it received before it trains, as a share of the difference to what it received
    a learning round before: in the first five; in learning round r after them (5 / r)^2 of that. Advice."""
    shared_permille: Annotated[int, Between(0, PERMILLE)]
    """Part of everybody's representation in each cluster's output under PRIOR_ROWS; 1000 is one model for all."""
    similarity: Similarity
    """By what clusters are found; with UPDATES they share more where they hardly differ."""
    tolerance: Annotated[int, Between(1, 10_000)]
    """How far a similarity may be from the one computed again, in units of its last digit. At least 1: processors whose
    sums have other last bits may round one number to two neighbours. The default, 10, leaves ample room:
    over batch sizes and vector instructions prototypes differed by 2^-16 at most. And clusters hardly depend on it:
    disturbing every similarity by 10 changed no label on 60 matrices, by 100 on a sixth of them."""
    deadlines: Deadlines
    epochs: Annotated[int, Between(1, 1000)]
    """Of local training, as the next two: advice to honest clients, which nothing on chain can check."""
    batch_size: Annotated[int, Between(1, 65_536)]
    learning_rate_micro: Annotated[int, Between(1, 10**9)]
    """Learning rate of local training in millionths: 1000 is 0.001."""


def unsupported_choice(specification: TaskSpecification, rules: EditionRules) -> str:
    """The name of a field whose value needs a later edition; empty if there is none."""
    if not STRATEGY_RULES[specification.rule].is_enabled(rules):
        return "rule"
    return "" if COMBINATION_FLAGS[specification.combination](rules) else "combination"


def specification_faults(specification: TaskSpecification) -> Iterator[FieldFault]:
    """Rules that span fields and are broken."""
    for fewer, more in (("clients_min", "clients_start"), ("clients_start", "clients_max")):
        low, high = getattr(specification, fewer), getattr(specification, more)
        if low > high:
            yield FieldFault(f"specification.{fewer}", f"{low} is above {more}, {high}", "lower it")
    has_probe_set, is_public = specification.probe_set != bytes(32), specification.probe_mode is ProbeMode.PUBLIC
    is_by_updates = specification.similarity is Similarity.UPDATES
    if is_public and not has_probe_set and not is_by_updates:
        remedy = "name the blob that the probe samples are drawn from"
        yield FieldFault("specification.probe_set", "is zero although probe_mode is public", remedy)
    if not is_public and is_by_updates:
        fault = "is aggregator although the similarity is updates, which takes no probe"
        yield FieldFault("specification.probe_mode", fault, "use public, or the similarity prototypes")
    if specification.shared_permille != PERMILLE and not STRATEGY_RULES[specification.rule].mixes_global_model:
        rule = specification.rule.name
        fault = f"is {specification.shared_permille} although the rule is {rule}, which shares nothing"
        yield FieldFault("specification.shared_permille", fault, f"use {PERMILLE}, or the rule prior_rows")
    if specification.weighting is not Weighting.UNIFORM and specification.combination is not AggregationFunctionId.MEAN:
        combination = specification.combination.name
        fault = f"is samples although the combination is {combination}, which counts clients equally"
        yield FieldFault("specification.weighting", fault, "use uniform, or the MEAN")
