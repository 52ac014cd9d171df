"""A server optimiser's step, which follows the aggregation of models or of masked updates in the same job."""

from pathlib import Path
from typing import TYPE_CHECKING

from bflnode.consensus.chain.optimiser_terms import NANO, PICO, OptimiserTerms
from bflnode.consensus.chain.terms import Terms, optimiser_of
from bflnode.fl.aggregate.registry import ServerOptimiser

if TYPE_CHECKING:
    from bflnode.fl.models.task_model import TaskModel

    from .jobs import OptimiserStep


def server_optimiser(terms: OptimiserTerms) -> ServerOptimiser:
    """A task's optimiser as `fl.aggregate` takes it."""
    eta, beta1, beta2 = (value / NANO for value in (terms.eta_nano, terms.beta1_nano, terms.beta2_nano))
    return ServerOptimiser(terms.kind.name.lower(), eta, beta1, beta2, terms.tau_pico / PICO)


def optimiser_text(terms: Terms | None) -> str:
    """The end of a task's summary: its server optimiser after a comma, or nothing."""
    optimiser = optimiser_of(terms)
    return "" if optimiser is None else f", {server_optimiser(optimiser)}"


def take_step(job: "OptimiserStep", model: "TaskModel", path: str) -> None:
    """Write the new moments, and replace the aggregate at `path` by the next model."""
    from bflnode.fl.aggregate.server_optimiser import Step

    from .job_files import read_models, read_tensors, write_models

    (base, aggregate), _ = read_models([job.base_path, path], model)
    step = Step(job.optimiser, model, base, aggregate)
    previous = read_tensors(job.previous_path, step.table) if job.previous_path else None
    write_models([Path(job.moments_path)], step.table, step.moments(previous))
    write_models([Path(path)], model.table, step.model(read_tensors(job.moments_path, step.table)))
