"""Derives a task's deadlines, and each validator's traffic and disk use, from the size of its model."""

from dataclasses import dataclass, replace

from bflnode.consensus.chain.genesis import default_deadlines
from bflnode.consensus.chain.specification import MAX_PHASE_MS, PERMILLE, STRATEGY_RULES, Deadlines, TaskSpecification
from bflnode.consensus.chain.terms import (
    FETCHED_BYTES_PER_MS,
    LEAST_AVAILABLE_MS,
    Terms,
    update_bytes,
    valued_round_count,
)
from bflnode.node.config.settings import Tasks
from bflnode.node.task_profile import task_profile

from .policy import BYTES_PER_MS_PER_MBIT, longest_round_ms, transfer_time_ms

AGGREGATED_BYTES_PER_MS = 50_000
"""Bytes of clients' decoded models that a slow validator screens, compares and aggregates.

With four models of about 250 MB, one core was measured at 240,000 on an EPYC and at 85,000 on a busy Xeon. With
`MARGIN`, that Xeon needs 30 % of the first attempt's deadline. Slower validators continue in the next attempts, which
have 15 times that deadline in all.
"""

VALUED_BYTES_PER_MS = 200_000
"""Bytes of clients' models that a slow computing centre combines for one coalition; a busy core does 400,000."""

SPARE_VALUATION_MS = 86_400_000
"""Cap on the evaluation deadline when it is sized for clients that may not join: an offline centre uses all of it."""

MARGIN = 2
"""A deadline is this multiple of the estimated time."""


@dataclass(frozen=True, slots=True)
class LinkRates:
    """The links for which deadlines are sized, in Mbit/s.

    Attributes:
        validators: their number; 0 if unknown, which leaves the clients' uploads and base models out.
    """

    client_mbit: int = FETCHED_BYTES_PER_MS // BYTES_PER_MS_PER_MBIT
    validator_mbit: int = FETCHED_BYTES_PER_MS // BYTES_PER_MS_PER_MBIT
    validators: int = 0

    def updates_ms(self, clients: int, size_bytes: int) -> int:
        """Time for each validator to download all updates, and for each client to upload its own to all validators."""
        return max(
            transfer_time_ms(clients * size_bytes, self.validator_mbit),
            transfer_time_ms(max(1, self.validators) * size_bytes, self.client_mbit),
        )

    def base_model_ms(self, clients: int, size_bytes: int) -> int:
        """Time for the clients that do not validate to download a model, which the validators upload."""
        served_bytes = max(0, clients - self.validators) * size_bytes // self.validators if self.validators else 0
        return max(transfer_time_ms(size_bytes, self.client_mbit), transfer_time_ms(served_bytes, self.validator_mbit))


DEFAULT_LINKS = LinkRates()


def sized_deadlines(
    least: Deadlines,
    model_bytes: int,
    revealed_bytes: int,
    *,
    expected: int,
    most: int,
    keeps_commit: bool,
    links: LinkRates = DEFAULT_LINKS,
    aggregation_ms: int = 0,
) -> Deadlines:
    """Deadlines that suffice on the given links; for small models they are `least` itself.

    Nodes refuse rounds that may take over an hour. To stay below that, the deadlines are sized for the `expected`
    clients instead of the `most`, and then take time from a long COMMIT, unless the user has set it (`keeps_commit`).
    The user's `aggregation_ms` replaces the deadline of AGGREGATE, and can only extend that of ATTEST.
    """
    limit_ms = 1000 * Tasks().longest_round
    for clients in (most, expected):
        transfer_ms = links.updates_ms(clients, MARGIN * revealed_bytes)
        if links != DEFAULT_LINKS:  # the chain's minimum does not shrink with faster links
            transfer_ms = max(transfer_ms, LEAST_AVAILABLE_MS + revealed_bytes // FETCHED_BYTES_PER_MS)
        compute_ms = MARGIN * clients * model_bytes // AGGREGATED_BYTES_PER_MS
        download_ms = transfer_time_ms(model_bytes, min(links.client_mbit, links.validator_mbit))
        sized = replace(
            least,
            registration_ms=max(least.registration_ms, MARGIN * max(clients, links.validators) * download_ms),
            available_ms=max(least.available_ms, transfer_ms),
            aggregate_ms=aggregation_ms or max(least.aggregate_ms, compute_ms),
            attest_ms=max(least.attest_ms, compute_ms, aggregation_ms),
            grace_floor_ms=max(least.grace_floor_ms, links.base_model_ms(expected, model_bytes)),
        )
        if longest_round_ms(sized) <= max(limit_ms, longest_round_ms(least)):
            return sized
    shortest_ms = least.commit_ms if keeps_commit else min(least.commit_ms, default_deadlines().commit_ms)
    return replace(sized, commit_ms=max(shortest_ms, least.commit_ms - (longest_round_ms(sized) - limit_ms)))


def with_valuation_time(terms: Terms, specification: TaskSpecification) -> Terms:
    """The terms with enough time to compute and to check all coalition losses, 2n + 2 in each round of n clients."""
    round_bytes = valued_round_count(specification, terms) * specification.model_bytes
    expected_ms, most_ms = (
        MARGIN * (2 * clients + 2) * clients * round_bytes // VALUED_BYTES_PER_MS
        for clients in (specification.clients_start, specification.clients_max)
    )
    needed_ms = min(MAX_PHASE_MS, max(expected_ms, min(most_ms, SPARE_VALUATION_MS)))
    return replace(terms, value_ms=max(terms.value_ms, needed_ms), judge_ms=max(terms.judge_ms, needed_ms))


@dataclass(frozen=True, slots=True)
class Footprint:
    """A validator's traffic and disk use for one task.

    Attributes:
        download_bytes: per round, at a validator that is no client. A client uploads up to one copy per validator.
        disk_bytes: the most that the task's models take in the blob store at any time.
        kept_rounds: the rounds whose models are stored then, including the running one.
    """

    download_bytes: int
    disk_bytes: int
    kept_rounds: int


def footprint(specification: TaskSpecification, terms: Terms | None, clients: int, keep_rounds: int) -> Footprint:
    """Predict traffic and disk use for so many clients, with the setting `storage.keep_rounds`."""
    rounds = specification.rounds
    kept = min(rounds, keep_rounds + 1) if keep_rounds else rounds
    valued = valued_round_count(specification, terms)
    # Each stretch of kept rounds also needs its bases: the initial model, or the outputs of the round before.
    outputs, stored = _distinct_outputs(specification, terms, clients), min(rounds, kept + valued)
    models = 1 + stored * outputs + (outputs if stored < rounds else 0)
    download_bytes = clients * update_bytes(specification, terms)
    disk_bytes = stored * download_bytes + models * specification.model_bytes
    if terms is not None and terms.optimiser is not None:
        disk_bytes += min(rounds, stored + 1) * terms.optimiser.max_state_bytes(specification.model_bytes)
    return Footprint(download_bytes, disk_bytes, stored)


def clusters_share_model(specification: TaskSpecification) -> bool:
    """Whether aggregation gives every cluster the global model."""
    return STRATEGY_RULES[specification.rule].mixes_global_model and specification.shared_permille == PERMILLE


def _distinct_outputs(specification: TaskSpecification, terms: Terms | None, clients: int) -> int:
    clusters = min(specification.clusters, clients)
    if clusters == 1 or clusters_share_model(specification) or not task_profile(specification, terms).has_clusters:
        return 1
    return clusters + (terms is not None)
