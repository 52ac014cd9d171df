"""Gives a new analysis the latest version of its statistics that the chain accepts."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from bflnode.consensus.chain.sum_terms import LATEST_VERSION
from bflnode.consensus.chain.terms import tree_version
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.formulas.plan import Analysis, Plan
from bflnode.fl.sums.analyses.limits import MIN_RANDOM_SITES
from bflnode.fl.sums.methods import stages_of
from bflnode.fl.tables.schemas.columns import NumberColumn
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import listed
from bflnode.node.task_profile import profile_of
from bflnode.node.workers.sum_jobs import sum_task

from .builder import OrderError
from .publish import Draft
from .sums import with_sized_sums

MAX_ROUNDS = 1_000_000
"""The bound of `TaskSpecification.rounds`."""


def with_analysis_version(draft: Draft) -> Draft:
    """The draft for a chain with these rules. Boosted trees only get warnings, and other models are unchanged.

    Raises:
        OrderError: the analysis has a setting that the chain's version lacks, or that needs more sites.
    """
    if tree_version(draft.body.terms):
        return replace(draft, warnings=(*draft.warnings, *_tree_warnings(draft)))
    if profile_of(draft.body).has_model:
        return draft
    terms, sums = draft.body.terms, draft.body.terms.sums
    assert sums is not None, "statistics are sums"
    analyses = Plan.from_bytes(draft.plan).analyses if draft.plan else ()
    _check_sites(analyses, draft.body.specification.clients_start)
    files = {manifest_of([content]).id: content for content in draft.files}
    sums = replace(sums, version=LATEST_VERSION)
    terms = with_sized_sums(draft.body.specification, terms, sums, files.__getitem__)
    return replace(draft, body=_with_stages(replace(draft.body, terms=terms), files.__getitem__))


def _tree_warnings(draft: Draft) -> Iterator[str]:
    columns = Schema.from_bytes(draft.schema).columns
    if names := [one.name for one in columns if isinstance(one, NumberColumn) and not one.has_indicator]:
        yield (
            f"Warning: the trees will take a missing value of {listed(names)} for the column's centre. If values can "
            "be missing, set indicator = true for those columns in the schema that all sites use."
        )


def _check_sites(analyses: tuple[Analysis, ...], participants: int) -> None:
    names = ", ".join(one.name for one in analyses if one.site_effects == "random")
    if names and participants < MIN_RANDOM_SITES:
        raise OrderError(
            f"{names}: random intercepts need {MIN_RANDOM_SITES} sites, but the task starts with {participants}: set "
            'site_effects = "fixed", or raise `participants` if there are more sites'
        )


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
