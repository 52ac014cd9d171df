"""Event files, which TensorBoard draws: a folder for each run, a step for each learning round.

Needs the package `tensorboard`, an extra of ours.
"""

import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Self

from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary
from tensorboard.summary.writer.event_file_writer import EventFileWriter


class EventFiles:
    """The event files below a folder. What earlier ones of the same run say is superseded."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._writers: dict[str, EventFileWriter] = {}
        self._last: dict[str, int] = {}

    def update(self, run: str, rows: Iterable[Mapping[str, Any]]) -> None:
        """Write those learning rounds of a run that aren't written yet.

        Args:
            run: its name, which may have slashes.
            rows: what was measured, with its learning round as `number`. Of several rows of a round the last counts.

        Raises:
            OSError: the disk refuses.
        """
        steps: dict[int, dict[str, float]] = {}
        for row in rows:
            if row["number"] > self._last.get(run, 0):
                steps.setdefault(row["number"], {}).update(_scalars(row))
        if run not in self._writers:
            self._writers[run] = EventFileWriter(str(self._directory / run))
            restart = SessionLog(status=SessionLog.START)  # TensorBoard discards the run's earlier events
            self._writers[run].add_event(Event(wall_time=time.time(), step=0, session_log=restart))
        for step, scalars in sorted(steps.items()):
            summary = Summary(value=[Summary.Value(tag=name, simple_value=value) for name, value in scalars.items()])
            self._writers[run].add_event(Event(wall_time=time.time(), step=step, summary=summary))
            self._last[run] = step
        self._writers[run].flush()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for writer in self._writers.values():
            writer.close()


def _scalars(row: Mapping[str, Any]) -> Iterator[tuple[str, float]]:
    """The measured numbers of a row, and of an evaluation in it, under its name: `post_auc`."""
    for name, value in row.items():
        if isinstance(value, float):
            yield name, value
        elif name == "metrics" and isinstance(value, Mapping):  # by stage, so `post_dice` stands beside `post_loss`
            yield from _scalars(value)
        elif isinstance(value, Mapping):
            yield from ((f"{name}_{inner}", number) for inner, number in _scalars(value))
