"""The three classes of output, and the class that each kind of task declares. `checks` has a list per class."""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType

from .context import TaskView
from .ledger import Event, LedgerEntry
from .policy import PolicyError


class OutputClass(StrEnum):
    """How much an output can show of one person."""

    PRIVATE = "private"
    """It has differential privacy noise."""
    POOLED = "pooled"
    """Exact sums over several sites, which pass the disclosure checks."""
    OPEN = "open"
    """It has neither protection, and can show a row."""


OUTPUT_CLASSES: Mapping[tuple[str, bool], OutputClass] = MappingProxyType(
    {
        ("gradient", True): OutputClass.PRIVATE,
        ("newton", True): OutputClass.PRIVATE,
        ("gam", True): OutputClass.PRIVATE,
        ("class-means", True): OutputClass.PRIVATE,
        ("describe", True): OutputClass.PRIVATE,
        ("evaluate", True): OutputClass.PRIVATE,
        ("describe", False): OutputClass.POOLED,
        ("evaluate", False): OutputClass.POOLED,
        ("linear", False): OutputClass.POOLED,
        ("logistic", False): OutputClass.POOLED,
        ("poisson", False): OutputClass.POOLED,
        ("cox", False): OutputClass.POOLED,
        ("gradient", False): OutputClass.OPEN,
        ("newton", False): OutputClass.OPEN,
        ("class-means", False): OutputClass.OPEN,
        ("trees", False): OutputClass.OPEN,
        ("recipe", False): OutputClass.OPEN,
    }
)
"""By a task's kind, and by whether it has an epsilon. A task without a row here can release nothing."""


def output_class(task: TaskView, entry: LedgerEntry) -> OutputClass:
    """The class of one output of a task; raises `PolicyError` if the task's kind declares none."""
    kind = "recipe" if task.profile.needs_code_approval else task.profile.method
    declared = OUTPUT_CLASSES.get((kind, task.is_private))
    if declared is None:
        raise PolicyError(
            f"it claims an epsilon, which a {kind} task cannot guarantee: ask for a task without one"
            if task.is_private
            else f"this node has no privacy checks for a {kind} task: ask for another kind of task"
        )
    lacks_noise = declared is OutputClass.PRIVATE and entry.cost is None
    return OutputClass.OPEN if lacks_noise or entry.event is Event.PROBE else declared
