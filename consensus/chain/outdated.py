"""The definition of an outdated task: one with the terms of an edition before 12, which can give wrong results.

Stored chains have ended tasks by this definition, so it must not change.
"""

from .edition import rules_of
from .sum_terms import analysis_version
from .task import Task
from .terms import Terms, takes_kept_clusters, terms_in_force

OLDEST_TRAINED_EDITION = 12
"""Its tasks train to their end also on a chain with a later edition, so this does not follow `LATEST_EDITION`."""


def is_outdated(task: Task) -> bool:
    """Whether a task lacks a term or a flag that it would have had under `OLDEST_TRAINED_EDITION`.

    The state does not record a task's edition, and that would not be enough: before edition 13, a repeating task copies
    the terms of its predecessor. A task of an earlier edition that no later correction changes is not outdated.
    """
    lacks_kept_clusters = takes_kept_clusters(task.specification, task.terms) and not task.keeps_clusters
    return not task.rotates_queue or lacks_kept_clusters or (task.terms is not None and _lacks_correction(task.terms))


def _lacks_correction(terms: Terms) -> bool:
    """Only lower bounds are checked, so no term of a later edition can make a task outdated.

    These terms are those of editions 9 to 12. A task that has them also has the terms of earlier editions.
    """
    rules = rules_of(OLDEST_TRAINED_EDITION)
    if terms.sums is not None and terms.sums.is_analysis:
        return terms.sums.version < analysis_version(rules)
    required = terms_in_force(terms, rules)
    assert required is not None, "a task with terms keeps them"
    return (
        terms.training_version < required.training_version
        or (required.has_stable_groups and not terms.has_stable_groups)
        or (required.bounds_updates and not terms.bounds_updates)
    )
