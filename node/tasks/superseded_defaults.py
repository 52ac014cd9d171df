"""The defaults of earlier editions that were corrected later, so that a copy of a stored task does not inherit them.

A task's records do not show which values its requester chose. A value counts as a default if it is the default of the
edition under which the task began. The numbers here describe stored tasks: they must not follow today's defaults.
"""

from bflnode.consensus.chain.specification import StrategyId, TaskSpecification, Weighting
from bflnode.consensus.chain.terms import (
    FOURTH_TRAINING_VERSION,
    NO_BLOB,
    SECOND_TRAINING_VERSION,
    THIRD_TRAINING_VERSION,
    Terms,
)
from bflnode.node.task_profile import task_profile


def superseded_defaults(specification: TaskSpecification, terms: Terms) -> frozenset[str]:
    """The dotted keys of the settings in which a stored task has such a default."""
    profile = task_profile(specification, terms)
    if profile.needs_exact_consent and not profile.hides_updates:  # exact sums left without masks
        return frozenset({"secure_aggregation", "colluders"})
    if not profile.trains_locally:
        return frozenset()
    # The chain sets these terms in every task that trains, from edition 7, 8, 9 and 13 on.
    is_before_7 = not terms.serves_best_model
    is_before_8 = terms.training_version < SECOND_TRAINING_VERSION
    is_before_9 = terms.training_version < THIRD_TRAINING_VERSION
    is_before_13 = terms.training_version < FOURTH_TRAINING_VERSION
    is_linear_table = terms.schema != NO_BLOB and specification.architecture.startswith("linear/")
    found: dict[str, bool] = {}
    if specification.rule is StrategyId.PRIOR_ROWS and terms.schema == NO_BLOB and not terms.epsilon_milli:
        found["shared"] = is_before_9 and specification.shared_permille == 300  # it pulls all groups to one model
        found["clusters"] = is_before_7 and specification.clusters == 2
        found["min_steps"] = is_before_7 and not terms.min_steps  # small sites take too few steps
    if is_before_8 and is_linear_table and not terms.epsilon_milli:  # the model stays underfitted
        found["min_steps"] = not terms.min_steps
        found["training.learning_rate"] = specification.learning_rate_micro == 1_000
    if is_before_8 and profile.trains_module and not profile.has_classes:  # it had a classifier's defaults
        found["min_steps"] = terms.min_steps == 20 or (is_before_7 and not terms.min_steps)
        found["server_step"] = specification.step_permille == 1_250
        found["momentum"] = specification.momentum_permille == 700
        found["weighting"] = specification.weighting is Weighting.UNIFORM
        found["clusters"] = terms.adapts_clusters or specification.clusters == 2
    had_minimum = profile.trains_with_prior and profile.has_classes
    if is_before_13 and not (had_minimum or terms.min_steps or terms.epsilon_milli):
        found["min_steps"] = True
    return frozenset(key for key, is_default in found.items() if is_default)
