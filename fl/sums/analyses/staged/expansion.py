"""The analyses that a task runs."""

from dataclasses import dataclass

from bflnode.fl.sums.analyses.results import analysis_label
from bflnode.fl.sums.task import SumTask


@dataclass(frozen=True, slots=True)
class MemberTask:
    """A single analysis. If the plan repeats it `by` a column, this is the repetition for one `level`."""

    task: SumTask
    name: str = ""
    by: str | None = None
    level: str | None = None

    @property
    def label(self) -> str:
        """Such as "adjusted (sex = F)"."""
        return analysis_label(self.name or self.task.method, self.by, self.level)


def member_tasks(task: SumTask) -> tuple[MemberTask, ...]:
    """The task's analyses, in the order of their slots in the vector."""
    return (MemberTask(task),)
