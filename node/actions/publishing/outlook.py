"""The dry run's forecast of whether a task on tables will beat training alone. It stays on the requester's machine."""

from collections.abc import Iterator

from bflnode.consensus.chain.terms import MAX_EPSILON_MILLI
from bflnode.fl.models.architectures import SPLINES
from bflnode.fl.serving.outlook import Doubt, Proposal, boosting_leads, doubt_about
from bflnode.fl.sums.gam.budget import size_error
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import Home
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.task_file import MILLI

from .requester_data import fitting_data

NO_DATASET = (
    "No local dataset fits this task, so there is no forecast of whether it beats training alone. Sites with "
    "thousands of rows often do better alone with gradient boosting than with a linear model."
)

REMEDIES = {
    "splines": 'Set architecture = "gam", which learns a curve for each column and keeps differential privacy.',
    "trees": 'Consider architecture = "trees" without epsilon: it has no differential privacy, so owners must consent.',
    "shared_noise": "Set shared_noise = true, and ask the sites to allow it.",
}


def outlook_notes(home: Home, order: Draft, dataset: str = "") -> Iterator[str]:
    """A warning if a linear or spline task is unlikely to beat training alone, judged by the requester's dataset."""
    specification, terms = order.body.specification, order.body.terms
    kind = specification.architecture.partition("/")[0]
    if not (order.schema and profile_of(order.body).has_model and kind in ("linear", SPLINES)):
        return
    if terms.selection is not None and not terms.selection.trains:
        return
    schema = Schema.from_bytes(order.schema)
    if (found := next(fitting_data(home, order, dataset), None)) is None:
        yield NO_DATASET
        return
    name, train = found.name, found.rows.train
    shares_noise = profile_of(order.body).offers_shared_noise
    task = Proposal(kind == SPLINES, specification.clients_start, terms.epsilon_milli / MILLI, shares_noise)
    if doubt := doubt_about(task, schema, train, boosting_leads(schema, train)):
        chance = "is unlikely to" if doubt.cause == "boosting" else "may well not"
        advice = _advice(doubt, may_use_gam=not size_error(schema))
        yield f"Warning: this task {chance} beat training alone: {_reason(doubt, task, name)} {advice}"


def _reason(doubt: Doubt, task: Proposal, dataset: str) -> str:
    if doubt.cause == "boosting":
        model = "spline" if task.has_splines else "linear"
        return f"on your dataset {dataset}, gradient boosting has a {doubt.value:.0%} lower loss than a {model} model."
    return (
        f"if the {task.sites} sites resemble your dataset {dataset}, they have too few rows, or too few of the rarest "
        f"class, for the noise of epsilon {task.epsilon:g}."
    )


def _advice(doubt: Doubt, *, may_use_gam: bool) -> str:
    """Where a spline model matches boosting, curves are enough. Otherwise the table has interactions."""
    if doubt.cause == "boosting" and not may_use_gam:
        return REMEDIES["trees"]
    if doubt.remedy == "trees":
        return (
            'Set architecture = "gam", which learns curves and pairwise interactions and keeps differential privacy. '
            'If that is not enough, architecture = "trees" has no differential privacy, so owners must consent.'
        )
    if doubt.remedy != "epsilon":
        return REMEDIES[doubt.remedy]
    if doubt.value * MILLI > MAX_EPSILON_MILLI:
        return "Invite more sites, merge rare classes, or use fewer columns."
    return f"Invite more sites, use fewer columns, or set epsilon = {doubt.value:g} if the sites' budgets allow it."
