"""Gives a new analysis the latest version of its statistics that the chain accepts."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from bflnode.consensus.chain.edition import Rules
from bflnode.consensus.chain.sum_terms import STAGED_VERSION, analysis_version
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
from .conflicts import missing_rule
from .publish import Draft
from .sums import with_sized_sums

MAX_ROUNDS = 1_000_000
"""The bound of `TaskSpecification.rounds`."""


def with_analysis_version(draft: Draft, rules: Rules) -> Draft:
    """The draft for a chain with these rules. Boosted trees only get warnings, and other models are unchanged.

    Raises:
        OrderError: the analysis has a setting that the chain's version lacks, or that needs more sites.
    """
    if tree_version(draft.body.terms):
        return replace(draft, warnings=(*draft.warnings, *_tree_warnings(draft, rules)))
    if profile_of(draft.body).has_model:
        return draft
    terms, sums = draft.body.terms, draft.body.terms.sums
    assert sums is not None, "statistics are sums"
    flags = ["has_private_analyses", "has_plans", "has_analysis_versions", "has_complete_rows"]
    if missing := missing_rule(draft.settings, rules, flags):
        raise OrderError(missing.obstacle)
    if not rules.has_analysis_versions:
        return draft
    analyses = Plan.from_bytes(draft.plan).analyses if draft.plan else ()
    _check_sites(analyses, draft.body.specification.clients_start)
    if analysis_version(rules) == STAGED_VERSION and not terms.epsilon_milli:
        draft = replace(draft, warnings=(*draft.warnings, *_version_2_warnings(analyses)))
    files = {manifest_of([content]).id: content for content in draft.files}
    sums = replace(sums, version=analysis_version(rules))
    terms = with_sized_sums(draft.body.specification, terms, sums, files.__getitem__)
    return replace(draft, body=_with_stages(replace(draft.body, terms=terms), files.__getitem__))


def _tree_warnings(draft: Draft, rules: Rules) -> Iterator[str]:
    if not rules.has_second_tree_version:
        yield (
            "Warning: before edition 6, boosted trees can read an empty yes/no cell as yes, and merge the small values "
            "of a column with a wide range. See `bflnode chain upgrade status`."
        )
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


def _version_2_warnings(analyses: tuple[Analysis, ...]) -> Iterator[str]:
    faults = {
        "does not test imputations for convergence": any(one.imputations for one in analyses),
        "does not check the balance of propensity weights": any(one.propensity for one in analyses),
        "misplaces the quartiles of tied or skewed values": any(one.by and one.kind == "describe" for one in analyses),
    }
    if found := " and ".join(text for text, applies in faults.items() if applies):
        yield (
            f"Warning: before edition 6, a chain computes version 2 of an analysis, which {found}. Such results are "
            "marked. See `bflnode chain upgrade status`."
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
