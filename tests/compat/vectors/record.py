"""Records test vectors with a commit's own code: `PYTHONPATH=. python -m tests.compat.vectors.record COMMIT FOLDER`.

It captures the rounds that the commit's tests of `fl/sums` play, and a run of each analysis with each option. Of those
it keeps the smallest runs that reach every choice, and every branch of the validators' code several times. It leaves
out the choices, branches and cases that the folders of earlier formats already cover.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import zlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FrameType
from typing import Any

import msgpack
import pytest

from bflnode.fl.engines import engine_for
from tests.compat.released import REPOSITORY, Released

from .capture import Capture
from .models import APPROXIMATE, EXACT, compute
from .sums import Run, completed_choices, digest, load_runs, replay, save_runs, to_document

RUNS_PER_BRANCH = 6
"""An algebraically equal formula often gives the same bits, so one run of a branch would miss it."""

SMALL_BYTES = 12_000
"""A larger run is kept only if it reaches something new."""


def main() -> None:
    """Write sums.msgpack.xz and models.json."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("folder", type=lambda text: Path(text).absolute())
    parser.add_argument("--imported", action="store_true", help="record the packages that Python finds")
    parser.add_argument("--no-sums", action="store_true", help="for a commit that has not changed the methods on sums")
    parser.add_argument("--only", default="", help="the only function of options.py to play, for a new method")
    arguments = parser.parse_args()
    if arguments.imported:
        write(arguments.folder, [] if arguments.no_sums else captured_runs(arguments.only))
        return
    with TemporaryDirectory(prefix="record") as folder:
        version = Released(arguments.commit, Path(folder))
        shutil.rmtree(version.folder / "tests" / "compat")  # the cases are today's, and only the code is the commit's
        environment = {**version.environment, "PYTHONPATH": os.pathsep.join([folder, str(REPOSITORY)])}
        command = [sys.executable, "-m", __spec__.name, arguments.commit, arguments.folder, "--imported"]
        command += ["--no-sums"] * arguments.no_sums + ["--only", arguments.only]
        subprocess.run(command, env=environment, cwd=folder, check=True)


def captured_runs(only: str) -> list[Run]:
    """Play the tests and the options. Only their sums are used, so the tests' verdicts do not matter."""
    capture = Capture()
    from . import options  # must import the wrapped factories

    if only:
        getattr(options, only)()
    else:
        pytest.main(["-q", "--tb=line", "--noconftest", "--import-mode=importlib", "tests/fl/sums"])
        options.play_options()
        options.play_untidy_tables()
        options.play_class_means()
        options.play_evaluations()
        options.play_gam()
        options.play_fourth_version()
    capture.is_active = False
    engine_for.cache_clear()
    return capture.runs


def write(folder: Path, runs: list[Run]) -> None:
    """Write models.json into a format's folder, and sums.msgpack.xz if there are runs."""
    folder.mkdir(parents=True, exist_ok=True)
    earlier = [path.parent for path in folder.parent.glob("*/models.json") if int(path.parent.name) < int(folder.name)]
    if runs:
        known_runs = [run for other in earlier for file in other.glob("sums.msgpack.xz") for run in load_runs(file)]
        methods = {run.task.method for run in runs}
        known_runs = [run for run in known_runs if run.task.method in methods]
        save_runs(select(runs, known_runs), folder / "sums.msgpack.xz")
    known_cases = {case for other in earlier for case in json.loads((other / "models.json").read_text())}
    cases = [case for case in (*EXACT, *APPROXIMATE) if case not in known_cases]
    lines = (f" {json.dumps(case)}: {json.dumps(compute(case))}" for case in cases)
    (folder / "models.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def select(runs: Iterable[Run], known: Iterable[Run]) -> list[Run]:
    """The runs to keep in addition to the known ones, with their digests."""
    earlier = {_packed(run): run for run in known}
    distinct = {packed: run for run in runs if (packed := _packed(run)) not in earlier}
    seen: Counter[object] = Counter()
    kept = []
    for packed in (*earlier, *sorted(distinct, key=len)):
        run = earlier.get(packed) or distinct[packed]
        results, branches = _traced_replay(run)
        choices = completed_choices(run, results[-1])
        # Failing runs have degenerate sums, so they do not count for the branches of successful ones.
        reached = {(bool(choices), branch) for branch in branches}
        wanted = RUNS_PER_BRANCH if choices and len(packed) < SMALL_BYTES else 1
        is_needed = choices - seen.keys() or (run.name == "options" and run.task.method in ("evaluate", "gam"))
        is_needed = is_needed or any(seen[branch] < wanted for branch in (reached if choices else branches))
        if is_needed or packed in earlier:
            seen.update({*choices, *branches, *reached})
        if is_needed and packed not in earlier:
            kept.append(replace(run, digests=[digest(result) for result in results]))
    return kept


def _packed(run: Run) -> bytes:
    """A run's inputs, compressed."""
    return zlib.compress(msgpack.packb(to_document(run) | {"name": "", "digests": []}))


def _traced_replay(run: Run) -> tuple[list[Any], set[tuple[str, int, int]]]:
    """The results of a run, and the pairs of consecutive lines that it executes in `fl/sums`."""
    branches = set()

    def on_call(frame: FrameType, *_: object) -> Any:
        file, previous = frame.f_code.co_filename, 0

        def on_line(frame: FrameType, *_: object) -> Any:
            nonlocal previous
            branches.add((file, previous, frame.f_lineno))
            previous = frame.f_lineno
            return on_line

        return on_line if "/fl/sums/" in file else None

    engine_for(run.task)
    sys.settrace(on_call)
    try:
        return list(replay(run)), branches
    finally:
        sys.settrace(None)


if __name__ == "__main__":
    main()
