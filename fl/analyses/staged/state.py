"""The solver state of a task with staged analyses, as canonical JSON."""

import json
from dataclasses import dataclass, field

from bflnode.fl.analyses.state import State, Status, canonical_json


@dataclass(frozen=True, slots=True)
class TaskState:
    """The states of a task's analyses.

    Attributes:
        shared: its `rounds` counts the task's successful rounds, stages included. Its arrays belong to no single
            analysis. Its status is `FINISHED` once no analysis runs.
        analyses: empty before the first round.
    """

    shared: State = field(default_factory=State)
    analyses: tuple[State, ...] = ()

    @property
    def is_final(self) -> bool:
        """Whether every analysis has finished or failed."""
        return self.shared.status is not Status.RUNNING

    def to_bytes(self) -> bytes:
        """The canonical bytes; raises `SpoiltSumError` if a number is not finite."""
        return canonical_json({**self.shared.to_document(), "analyses": [one.to_document() for one in self.analyses]})

    @staticmethod
    def from_bytes(data: bytes) -> "TaskState":
        """Read canonical bytes; empty ones are the state before the first round.

        Raises:
            ValueError: the bytes are not a state.
        """
        if not data:
            return TaskState()
        try:
            document = json.loads(data)
            state = TaskState(State.from_document(document), tuple(map(State.from_document, document["analyses"])))
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError("the solver state is malformed") from error
        if state.to_bytes() != data:
            raise ValueError("the solver state is not canonical")
        return state
