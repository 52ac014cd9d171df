"""Selects the engine that implements a `SumTask`'s method. Each function raises `ValueError` if the task cannot run."""

from functools import lru_cache

from .models.task_model import task_model
from .sums.engine import Engine, Reducer
from .sums.gam import budget as _gam_budget
from .sums.ring import size_bytes
from .sums.secure_fedavg import MeanOfUpdates
from .sums.task import CLASS_MEANS, MEAN, NEWTON, TREES, SumTask


def reducer_for(task: SumTask) -> Reducer:
    """What validators run."""
    if task.method == MEAN:
        return MeanOfUpdates(task_model(task.architecture_id, task.manifest), task.server_step)
    return engine_for(task)


@lru_cache(maxsize=16)
def engine_for(task: SumTask) -> Engine:
    """The engine of any method but `MEAN`."""
    if task.method == NEWTON:
        from .sums.newton.engine import newton_engine

        return newton_engine(task)
    if task.method == CLASS_MEANS:
        from .sums.class_means.engine import class_means_engine

        return class_means_engine(task)
    if task.method == TREES:
        from .sums.trees.engine import trees_engine

        return trees_engine(task)
    if task.method == _gam_budget.METHOD:
        from .sums.gam.engine import gam_engine

        return gam_engine(task)
    if task.is_private:
        from .analyses.private.engine import PrivateEngine

        return PrivateEngine(task)
    from .analyses import analysis_engine

    return analysis_engine(task)


def update_bytes(task: SumTask) -> int:
    """The size of what a site sends in each round."""
    return size_bytes(reducer_for(task).length)


def stages_of(task: SumTask) -> int:
    """The rounds of disclosure checks that a task needs beyond its `rounds`."""
    return int(getattr(reducer_for(task), "stages", 0))
