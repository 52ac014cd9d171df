"""The limit below which this version only replays, verifies and serves: earlier editions give known wrong results."""

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import analysis_version
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.terms import is_analysis, sums_of, takes_kept_clusters, terms_in_force

OLDEST_TRAINED_EDITION = 12

OUTDATED_TASK = (
    "it has the rules of an earlier edition, which can give wrong results. Its finished rounds and models stay, and "
    "its deposit is refunded. Upgrade the chain if needed, and publish it again with `bflnode task publish TASK`"
)


def chain_obstacle(edition: int) -> str:
    """Why no task can begin under this edition; empty if one can."""
    if edition >= OLDEST_TRAINED_EDITION:
        return ""
    return f"this chain has edition {edition}, whose tasks can give wrong results: see `bflnode chain upgrade status`"


def is_outdated(task: Task) -> bool:
    """Whether the task would have other rules if it began under the oldest edition that still trains."""
    rules, terms = rules_of(OLDEST_TRAINED_EDITION), task.terms
    if is_analysis(terms) and (sums := sums_of(terms)) is not None and sums.version < analysis_version(rules):
        return True
    lacks_flag = not task.rotates_queue or (takes_kept_clusters(task.specification, terms) and not task.keeps_clusters)
    return lacks_flag or terms_in_force(terms, rules) != terms
