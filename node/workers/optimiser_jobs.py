"""A server optimiser's step, which follows the aggregation of models or of masked updates in the same job."""

from pathlib import Path

from bflnode.fl.aggregate.server_optimiser import Step
from bflnode.fl.models.task_model import TaskModel

from .job_files import read_models, read_tensors, write_models
from .jobs import OptimiserStep


def take_step(job: OptimiserStep, model: TaskModel, path: str) -> None:
    """Write the new moments, and replace the aggregate at `path` by the next model."""
    (base, aggregate), _ = read_models([job.base_path, path], model)
    step = Step(job.optimiser, model, base, aggregate)
    previous = read_tensors(job.previous_path, step.table) if job.previous_path else None
    write_models([Path(job.moments_path)], step.table, step.moments(previous))
    write_models([Path(path)], model.table, step.model(read_tensors(job.moments_path, step.table)))
