"""A site's fit of a regression to its own rows, under the disclosure checks that the pooled fit passes."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from bflnode.fl.analyses.comparisons import site_estimates
from bflnode.fl.analyses.differencing.overlaps import Overlaps
from bflnode.fl.analyses.layout import Parts, pack, unpack
from bflnode.fl.analyses.state import ObjectionError, State, Status
from bflnode.fl.data.samples import Shard
from bflnode.fl.formulas.analysis_registry import ITERATIVE_ROUNDS

from .expansion import MemberTask
from .members import Member
from .site_rules import SiteRules


def site_estimate_parts(
    members: Sequence[Member], member: Member, pooled: State | None, shard: Shard, rules: SiteRules
) -> Parts:
    """The site's offer, or with the `pooled` state that holds all offers, its estimates.

    Raises:
        ObjectionError: the state expects estimates that the site has not offered.
    """
    position = rules.position
    if position is None or (pooled is not None and not site_estimates.shown_rows(pooled)[position]):
        return {}
    own = State(Status.OBJECTED) if _isolates(members, member, shard, rules) else _own_fit(member, shard, rules)
    if pooled is None:
        return site_estimates.offer(own, position)
    if own.status is not Status.FINISHED:
        raise ObjectionError("its own estimates are expected, but this site's rows alone fail the disclosure checks")
    return site_estimates.estimates(own, position)


def _isolates(members: Sequence[Member], member: Member, shard: Shard, rules: SiteRules) -> bool:
    """The leverage rule on the site's rows alone, over all the task's analyses that publish its estimates."""
    peers = [one for one in members if one.task.planned is not None and one.task.planned.per_site]
    overlaps, states = Overlaps([one.task for one in peers]), [State()] * len(peers)
    return peers.index(member) in overlaps.objections(overlaps.site_sums(shard, states), shard, states, rules.min_cell)


def _own_fit(member: Member, shard: Shard, rules: SiteRules) -> State:
    """The final state of the analysis in a cohort that consists of this site."""
    assert member.task.planned is not None, "`per_site` is an option of a plan"
    task = replace(member.task, planned=replace(member.task.planned, per_site=False), min_sites=1)
    alone, state, done = Member(MemberTask(task), has_task_check=False), State(sites=1), 0
    while state.status is Status.RUNNING:
        stage = alone.stage(done)
        layout = alone.layout(stage, state.rounds)
        try:
            sums = unpack(layout, pack(layout, alone.site_parts(stage, state, {}, shard, rules), alone.length))
            state = alone.advance(stage, state, sums, is_last=state.rounds + 1 >= ITERATIVE_ROUNDS)
            state.require_finite()
        except (ObjectionError, ArithmeticError, ValueError, np.linalg.LinAlgError):
            return State(Status.OBJECTED)
        done += 1
    return state
