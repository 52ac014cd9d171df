"""Tests an exact analysis against the disclosure checks on the requester's table. Nothing is sent or recorded."""

from collections.abc import Iterator

from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.analyses.differencing.overlaps import Overlaps
from bflnode.fl.analyses.differencing.row_sets import without_empty_cells
from bflnode.fl.analyses.site_counts.filters import analysis_effects, narrowed, view_effects
from bflnode.fl.analyses.site_counts.isolation import isolating_analyses
from bflnode.fl.analyses.site_counts.rows import analysis_rows
from bflnode.fl.analyses.staged.expansion import member_tasks
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.sums.task import SumTask
from bflnode.node.config.home import Home
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.publish import Draft
from bflnode.node.workers.aggregation.sum_planning import sum_task

from .requester_data import RequesterData, fitting_data

NO_DATASET = "No local dataset fits this task, so the plan was not tried against the disclosure checks."


def check_notes(home: Home, order: Draft, dataset: str = "") -> Iterator[str]:
    """The analyses of a draft that the disclosure checks would or might stop, judged by the requester's dataset."""
    profile = profile_of(order.body)
    if profile.has_model or not profile.needs_exact_consent or not order.schema:
        return
    files = {manifest_of([content]).id: content for content in order.files}
    task = sum_task(order.body.specification, order.body.terms, files.__getitem__)
    if task.analysis.evaluates_model:
        return
    overlaps = Overlaps([member.task for member in member_tasks(task)])
    if (own := next(fitting_data(home, order, dataset), None)) is None:
        yield NO_DATASET
        return
    try:
        found = list(_findings(task, overlaps, own, DatasetStore.of(home).policy(own.name).min_cell))
    except (DatasetError, ValueError) as error:
        found = [f"the plan cannot run: {error}"]
    yield from (f"Warning: on your dataset {own.name}, {text}." for text in found)
    if not found:
        yield (
            f"Tried on your dataset {own.name}: no filter or group singles out few people. Other sites, earlier tasks "
            "and extreme values can still stop an analysis."
        )


def _findings(task: SumTask, overlaps: Overlaps, own: RequesterData, min_cell: int) -> Iterator[str]:
    stopped = set()
    for analysis in task.analyses():
        effects = [effect for effect in analysis_effects(own.rows, analysis) if effect.is_stated]
        if own.derived is not None:
            effects += view_effects(own.stored, narrowed(own.derived, analysis))
        if small := [effect for effect in effects if effect.singles_out(min_cell)]:
            stopped.add(analysis.name)
            yield (
                f"the analysis {analysis.name} will fail: {small[0].fault(min_cell)}. Change the filter, or approve "
                "the task with --allow small-filter; if another analysis includes these people, and other sites have "
                "few of them, it also needs --allow overlapping-groups"
            )
        else:
            yield from (f"the analysis {analysis.name} {one}" for one in analysis_rows(analysis, own.rows, min_cell)[1])
    sets = overlaps.masks(without_empty_cells(own.rows, overlaps.columns, None if own.derived is None else {}))
    for name in isolating_analyses(overlaps, sets, min_cell, with_levels=True, skipped=stopped):
        yield (
            f"the groups of the analysis {name}, with those before it, single out fewer than {min_cell} people. It "
            "will fail unless other sites have such people too: use the same limits throughout the plan"
        )
