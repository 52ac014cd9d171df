"""Collects the rounds that tests play, by wrapping `advance` of every engine. For `record` only: nothing is undone."""

import os
from collections.abc import Callable
from copy import deepcopy
from typing import Any

from bflnode.fl.analyses.engine import AnalysisEngine
from bflnode.fl.analyses.private.engine import PrivateEngine
from bflnode.fl.analyses.staged.engine import StagedEngine
from bflnode.fl.sums.class_means import engine as heads
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.gam import engine as gam
from bflnode.fl.sums.newton import engine as newton
from bflnode.fl.sums.ring import Total
from bflnode.fl.sums.task import SumTask
from bflnode.fl.sums.trees import engine as trees

from .sums import Run

ENGINES = (
    AnalysisEngine,
    StagedEngine,
    PrivateEngine,
    newton.NewtonEngine,
    heads.ClassMeansEngine,
    trees.TreesEngine,
    gam.GamEngine,
)

FACTORIES = {"newton_engine": newton, "class_means_engine": heads, "trees_engine": trees, "gam_engine": gam}
"""Their engines do not keep the task."""

MAX_WORDS = 50_000
"""Longer sums would make the file large."""


class Capture:
    """Appends to `runs` while `is_active`. Create it before the tests are imported."""

    def __init__(self) -> None:
        self.runs: list[Run] = []
        self.is_active = True
        self._engines: list[object] = []
        self._tasks: dict[int, SumTask] = {}
        self._next_round: tuple[SumTask, int, bytes] | None = None
        for name, module in FACTORIES.items():
            setattr(module, name, self._keeping_task(getattr(module, name)))
        for engine in ENGINES:
            engine.advance = self._recording(engine.advance)

    def _recording(self, advance: Callable[..., RoundResult]) -> Callable[..., RoundResult]:
        def recorded(engine: Any, start: RoundStart, total: Total) -> RoundResult:
            task = getattr(engine, "task", self._tasks.get(id(engine)))
            if not self.is_active or task is None or task.planned or len(total.values) > MAX_WORDS:
                return advance(engine, start, total)
            if (task, start.number, start.state) != self._next_round:
                test = os.environ.get("PYTEST_CURRENT_TEST", "options").rpartition("::")[2]
                self.runs.append(Run(test.partition(" (")[0], task, deepcopy(start)))
            self.runs[-1].totals.append(deepcopy(total))
            self._next_round = None
            result = advance(engine, start, total)
            self._next_round = (task, start.number + 1, result.state)
            return result

        return recorded

    def _keeping_task(self, factory: Callable[[SumTask], Any]) -> Callable[[SumTask], Any]:
        def build(task: SumTask) -> Any:
            engine = factory(task)
            self._engines.append(engine)  # so that no other object gets its id
            self._tasks[id(engine)] = task
            return engine

        return build
