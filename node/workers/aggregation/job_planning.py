"""Builds the worker job that aggregates a learning round, for aggregators, committees and verifiers.

`fl.aggregate.strategies` does the computation. Imports stay light, because commands name strategies and optimisers.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import TYPE_CHECKING, Protocol

from bflnode.consensus.chain.optimiser_terms import NANO, PICO, OptimiserTerms
from bflnode.consensus.chain.specification import PERMILLE, Similarity, TaskSpecification, Weighting
from bflnode.consensus.chain.terms import Terms, compresses, has_group_models, optimiser_of
from bflnode.fl.aggregate.registry import STRATEGIES, ServerOptimiser, Strategy

if TYPE_CHECKING:
    from bflnode.consensus.chain.task import SettledClient
    from bflnode.node.workers.jobs import AggregateJob, Memory, RuleSettings
    from bflnode.storage.blob_store import BlobStore


class Included(Protocol):
    """A client whose model is aggregated, with what counts of what it registered."""

    @property
    def samples(self) -> int:
        """Number of its samples."""

    @property
    def registered(self) -> int:
        """`samples` without the round's cap; 0 if the round does not record it."""

    @property
    def classes(self) -> bytes:
        """A `class_bitmap`."""


@dataclass(frozen=True, slots=True)
class AggregationFiles:
    """Where the files are: a model and, if the rule needs them, a base for each client; an output for each cluster."""

    models: tuple[str, ...]
    bases: tuple[str, ...]
    outputs: tuple[str, ...]


def aggregate_job(
    specification: TaskSpecification,
    clients: Sequence[Included],
    triangle: bytes,
    labels: tuple[int, ...],
    files: AggregationFiles,
    manifest: bytes = b"",
) -> "AggregateJob":
    """The job that makes the outputs of clients, which are in the order of keys, with these similarities and labels."""
    from bflnode.node.workers.jobs import AggregateJob

    by_samples = specification.weighting is Weighting.SAMPLES
    return AggregateJob(
        architecture_id=specification.architecture,
        input_paths=files.models,
        weights=tuple(client.samples if by_samples else 1 for client in clients),
        labels=labels,
        output_paths=files.outputs,
        rule=rule_settings(specification),
        base_paths=files.bases,
        classes=tuple(client.classes for client in clients),
        triangle=triangle if shares_by_steps(specification) else None,
        manifest=manifest,
    )


def without_unsettled(theirs: bytes, ours: bytes, unsettled: bytes) -> bytes:
    """A triangle of similarities with ours in place of those that rounding decides, an `UnsettledResult`'s entries.

    Those are of clients whose models have no similarity that two processors agree on: not the aggregator's fault.
    """
    assert len(theirs) == len(ours) == 2 * len(unsettled), "triangles of the same clients"
    entries = (slice(2 * index, 2 * index + 2) for index in range(len(unsettled)))
    return b"".join((ours if is_noise else theirs)[entry] for entry, is_noise in zip(entries, unsettled, strict=True))


def triangle_among(triangle: bytes, kept: Sequence[bool]) -> bytes:
    """The similarities of some clients, given those of all."""
    pairs = enumerate(combinations(kept, 2))
    return b"".join(triangle[2 * index : 2 * index + 2] for index, pair in pairs if all(pair))


def needs_bases(specification: TaskSpecification) -> bool:
    """Whether comparing or aggregating takes the models that clients trained from."""
    from bflnode.node.workers.handlers import rule_of

    return not needs_probe(specification) or rule_of(rule_settings(specification)).needs_received


def needs_probe(specification: TaskSpecification) -> bool:
    """Whether clients are compared on samples."""
    return specification.similarity is Similarity.PROTOTYPES


def shares_by_steps(specification: TaskSpecification, terms: Terms | None = None) -> bool:
    """Whether clusters get more of everybody's model the less their members' steps differ from others'."""
    is_shrunk = specification.shared_permille < PERMILLE and not has_group_models(terms)
    return is_shrunk and specification.similarity is Similarity.UPDATES


def strategy_of(specification: TaskSpecification) -> Strategy:
    """The registry's entry for a task's aggregation strategy."""
    return STRATEGIES[choice_name(specification.rule.name)]


def stored_memory(blobs: "BlobStore", last: "SettledClient | None", terms: Terms | None) -> "Memory | None":
    """The model that a client revealed in its last round, if its files are stored. Blocks on the disk."""
    from bflnode.fl.train.interpolation import MEMORY
    from bflnode.node.workers.jobs import Memory

    if last is None or last.revealed is None:
        return None
    needed = [last.revealed.model, *([last.base] if compresses(terms) else [])]
    if not all(map(blobs.has, needed)):
        return None
    path, *base = (str(blobs.path(blob).absolute()) for blob in needed)
    return Memory(path, MEMORY, *base)


def rule_settings(specification: TaskSpecification) -> "RuleSettings":
    """The rule of a task."""
    from bflnode.node.workers.jobs import RuleSettings

    return RuleSettings(
        name=choice_name(specification.rule.name),
        combination=choice_name(specification.combination.name),
        hostile_permille=specification.hostile_permille,
        clip_permille=specification.clip_permille,
        step_permille=specification.step_permille,
        shared_permille=specification.shared_permille,
    )


def rule_text(specification: TaskSpecification, terms: Terms | None = None) -> str:
    """The rule of a task in a few words, as `prior-rows of median, step 1.5`."""
    step = "" if specification.step_permille == PERMILLE else f", step {specification.step_permille / PERMILLE:g}"
    momentum = f", momentum {specification.momentum_permille / PERMILLE:g}" if specification.momentum_permille else ""
    least = "at least " if shares_by_steps(specification) else ""
    share = specification.shared_permille
    shared = f", {least}{share / PERMILLE:g} shared" if share != PERMILLE else ""
    if has_group_models(terms):
        shared = ", a model per group"
    by = "" if needs_probe(specification) else ", compared by updates"
    rule, combination = choice_name(specification.rule.name), choice_name(specification.combination.name)
    return f"{rule} of {combination}{step}{momentum}{shared}{by}"


def server_optimiser(terms: OptimiserTerms) -> ServerOptimiser:
    """A task's optimiser as `fl.aggregate` takes it."""
    eta, beta1, beta2 = (value / NANO for value in (terms.eta_nano, terms.beta1_nano, terms.beta2_nano))
    return ServerOptimiser(terms.kind.name.lower(), eta, beta1, beta2, terms.tau_pico / PICO)


def optimiser_text(terms: Terms | None) -> str:
    """The end of a task's summary: its server optimiser after a comma, or nothing."""
    optimiser = optimiser_of(terms)
    return "" if optimiser is None else f", {server_optimiser(optimiser)}"


def choice_name(name: str) -> str:
    """How people write a choice of the protocol: PRIOR_ROWS is `prior-rows`."""
    return name.lower().replace("_", "-")


def choice_value(word: str) -> str:
    """The protocol's name of what people write: `prior-rows` is PRIOR_ROWS."""
    return word.upper().replace("-", "_")
