"""Test vectors of tasks on sums: a task, its starting state, each round's sum, and the digest of each round's result.

The sums are stored instead of the sites' rows, because a site's own arithmetic may differ between machines.
"""

import hashlib
import lzma
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

import msgpack
import numpy as np

from bflnode.fl.analyses.report import findings
from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.ring import SpoiltSumError, Total
from bflnode.fl.sums.task import ANALYSES, SumTask
from bflnode.fl.tensors.weights import serialize

SPOILT = "spoilt"
"""Replaces the digest of a round whose sum validators reject."""


@dataclass
class Run:
    """Consecutive rounds of one task, named after the test that played them."""

    name: str
    task: SumTask
    start: RoundStart
    totals: list[Total] = field(default_factory=list)
    digests: list[str] = field(default_factory=list)


def replay(run: Run) -> Iterator[RoundResult | None]:
    """Each round's result by the imported code; None for a spoilt sum."""
    engine, model, state = engine_for(run.task), run.start.model, run.start.state
    for number, total in enumerate(run.totals, run.start.number):
        try:
            result = engine.advance(RoundStart(number, model, state), total)
        except SpoiltSumError:
            yield None
        else:
            model, state = result.model, result.state
            yield result


def digest(result: RoundResult | None) -> str:
    """A hash of all that validators compare: the model, the solver state, and whether the task ends."""
    if result is None:
        return SPOILT
    model = serialize(result.model) if result.model else b""
    return hashlib.sha256(model + result.state + bytes([result.is_final])).hexdigest()[:16]


def completed_choices(run: Run, last: RoundResult | None) -> set[str]:
    """The methods and options that a run takes from the first round to a result, such as "cox with strata"."""
    task = run.task
    if last is None or run.start.number > 1:
        return set()
    prefix = "private " if task.is_private else ""
    if task.method not in ANALYSES:
        name = prefix + task.method
        return {name, f"{name}, version {task.version}"} if len(run.totals) >= task.rounds else set()
    found = findings(task, last.state)
    if any(one["status"] != "finished" for one in found.get("analyses") or [found]):
        return set()
    choices = {f"{prefix}{one.method}, version {one.version}" for one in task.analyses()}
    for one in task.analyses():
        options = one.planned.options if one.planned else ()
        choices |= {f"{prefix}{one.method} with {option}" for option in options}
    return choices


def save_runs(runs: Iterable[Run], path: Path) -> None:
    """Write runs as compressed MessagePack."""
    path.write_bytes(lzma.compress(msgpack.packb([to_document(run) for run in runs])))


def load_runs(path: Path) -> list[Run]:
    """Read the file of `save_runs`."""
    return [_from_document(one) for one in msgpack.unpackb(lzma.decompress(path.read_bytes()), use_list=False)]


def to_document(run: Run) -> dict[str, Any]:
    """A run as plain values."""
    return {
        "name": run.name,
        "task": {one.name: getattr(run.task, one.name) for one in fields(run.task)},
        "number": run.start.number,
        "model": {name: _pack_array(tensor) for name, tensor in run.start.model.items()},
        "state": run.start.state,
        "totals": [(_pack_array(one.values), one.sites, float(one.noise_variance)) for one in run.totals],
        "digests": run.digests,
    }


def _from_document(document: dict[str, Any]) -> Run:
    model = {name: _unpack_array(*tensor) for name, tensor in document["model"].items()}
    start = RoundStart(document["number"], model, document["state"])
    totals = [Total(_unpack_array(*values), sites, variance) for values, sites, variance in document["totals"]]
    return Run(document["name"], SumTask(**document["task"]), start, totals, list(document["digests"]))


def _pack_array(array: np.ndarray) -> tuple[str, tuple[int, ...], bytes]:
    return array.dtype.str, array.shape, array.tobytes()


def _unpack_array(dtype: str, shape: tuple[int, ...], data: bytes) -> np.ndarray:
    return np.frombuffer(data, dtype).reshape(shape).copy()
