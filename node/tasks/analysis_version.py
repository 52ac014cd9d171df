"""Gives a new analysis the latest version of its statistics that the chain accepts."""

from collections.abc import Callable
from dataclasses import replace

from bflnode.consensus.chain.edition import Rules
from bflnode.consensus.chain.sum_terms import analysis_version
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.sums.methods import stages_of
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.sum_jobs import sum_task

from .builder import OrderError
from .conflicts import missing_rule
from .publish import Draft
from .sums import with_sized_sums

MAX_ROUNDS = 1_000_000
"""The bound of `TaskSpecification.rounds`."""


def with_analysis_version(draft: Draft, rules: Rules) -> Draft:
    """The draft for a chain with these rules. Tasks other than analyses are unchanged.

    Raises:
        OrderError: the analysis has a setting that the chain's version lacks.
    """
    if profile_of(draft.body).has_model:
        return draft
    terms, sums = draft.body.terms, draft.body.terms.sums
    assert sums is not None, "statistics are sums"
    if missing := missing_rule(draft.settings, rules, ["has_private_analyses", "has_plans", "has_analysis_versions"]):
        raise OrderError(missing.obstacle)
    if not rules.has_analysis_versions:
        return draft
    files = {manifest_of([content]).id: content for content in draft.files}
    sums = replace(sums, version=analysis_version(rules))
    terms = with_sized_sums(draft.body.specification, terms, sums, files.__getitem__)
    return replace(draft, body=_with_stages(replace(draft.body, terms=terms), files.__getitem__))


def _with_stages(body: TaskPublish, read: Callable[[BlobId], bytes]) -> TaskPublish:
    """Add the stages of the disclosure checks to the rounds of the task file. The chain treats them as rounds."""
    specification, sums = body.specification, body.terms.sums
    assert sums is not None, "statistics are sums"
    task = sum_task(specification, body.terms, read)
    stages = stages_of(task)
    return replace(
        body,
        specification=replace(specification, rounds=min(task.rounds + stages, MAX_ROUNDS)),
        terms=replace(body.terms, sums=replace(sums, stages=stages)),
    )
