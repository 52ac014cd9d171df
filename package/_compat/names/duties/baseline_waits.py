"""The waits of version 0.8.0, before a node listed its pending work. The limits have no effect."""

from collections.abc import Mapping
from contextlib import suppress

from bflnode.node.api.errors import QuestionError, UnreachableError
from bflnode.node.api.pending.wait import unfinished_text, wait_for_work
from bflnode.node.api.pending.work import BASELINE, FINAL_SCORES, Kind
from bflnode.node.api.wait_types import phase_text
from bflnode.node.config.home import Home
from bflnode.node.formatting import printable
from bflnode.node.operations.local_models import HomeWork
from bflnode.node.queries.reader import open_reader
from bflnode.node.wait_notices import Notify

BASELINE_POLL_S = 1.0
SCORING_S = 300.0
IDLE_S = 30.0


def baseline_progress(name: str, home: Home, task: str) -> str:
    """A site's steps, or what its baseline waits for; empty if there is nothing to say."""
    with suppress(QuestionError, UnreachableError), open_reader(home) as reader:
        working = reader.status().get("progress", ())
        if own := next((one for one in working if one["task"] == task), None):
            return printable(phase_text(own, name))
        if others := [one["task_name"] for one in working]:
            return printable(f"the baseline of {name} is waiting for its turn; the node is busy with {others[0]!r}")
    return ""


def wait_for_baselines(
    homes: Mapping[str, Home], task: str, notify: Notify, warn: Notify, *, with_scores: bool = True
) -> None:
    """Return when each of the named sites has trained and scored its baseline, or will not; `warn` is told why not."""
    sources = {name: HomeWork(home) for name, home in homes.items()}
    kinds: list[Kind] = [BASELINE, FINAL_SCORES] if with_scores else [BASELINE]
    left = wait_for_work(sources, task, kinds, notify)
    for name, item in left.items():
        warn(unfinished_text(name, item))
