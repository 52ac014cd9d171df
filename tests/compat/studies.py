"""The "studies" archive: three sites that have used each kind of task that format 4 added.

North and south register automatically; east approves each task.

    task        dataset     kind                                                state
    newton      shard       the founding task: Newton's method at epsilon 1     done
    odds        trial       logistic regression                                 done
    curves      trial       describe, with Kaplan-Meier curves                  done
    hazards     trial       Cox regression, with Kaplan-Meier curves            done
    costs       bills       linear regression                                   done
    masked      points      gradient steps under secure aggregation             done
    compressed  points      8-bit updates                                       done
    recipe      points      the recipe in sites/softmax                         done
    tickets     tickets     a head on the text encoder in encoders/             done
    again       trial       the same as "hazards"                               stopped after its first round
    shared      shard       Newton's method at epsilon 1 with shared noise      stopped before its last round

Follow-up in `trial` ends at day 365. A decision has added the member "pharma". North also has the dataset `visits`,
with a privacy unit and requesters. `sites/` has the sources and task files, `results/` the model files and proofs, and
`released.json` the release's JSON output for each stopped home. FOLDER stands for the archive's folder.
"""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.node.command_line import run

SITES = ("north", "south", "east")

ANALYSES = ("odds", "curves", "hazards", "costs")


UNFINISHED = ("again", "shared")


DEADLINE_S = 120


def do(*arguments: object) -> None:
    """Run a command that must succeed."""
    result = run(*arguments)
    assert result.exit_code == 0, f"{arguments}: {result.output}"


def wait_until(what: str, is_so: Callable[[], bool]) -> None:
    """Wait for the nodes."""
    end = time.monotonic() + DEADLINE_S
    while not is_so():
        assert time.monotonic() < end, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.05)


def save_table(path: Path, **columns: Any) -> None:
    """Write columns of equal length as CSV."""
    rows = [tuple(columns), *zip(*columns.values(), strict=True)]
    path.write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
