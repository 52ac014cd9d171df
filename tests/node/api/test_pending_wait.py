"""The limits of the wait for a site's pending work, on a clock that advances ten seconds with each poll."""

import math
from itertools import chain, repeat
from unittest.mock import Mock

import pytest

from bflnode.node.api.errors import UnreachableError
from bflnode.node.api.pending import wait
from bflnode.node.api.pending.work import BASELINE, FEDERATED_WORK, FINAL_SCORES, work_item


def answer(*items, is_working=True):
    return {"items": list(items), "is_working": is_working, "progress": None}


SCORING, IDLE = answer(work_item(FINAL_SCORES)), answer(work_item(FINAL_SCORES), is_working=False)
LOST = UnreachableError("its node is stopped")


@pytest.mark.parametrize(
    ("answers", "deadline", "waited_s", "problem"),
    [
        ([*[SCORING] * 100, answer()], math.inf, 1000, None),
        ([SCORING, answer(work_item(BASELINE, rounds=2))], math.inf, 10, None),
        ([*([LOST] * 20 + [IDLE]) * 2, answer()], math.inf, 420, None),
        ([SCORING, LOST], math.inf, 310, "its node is stopped"),
        ([SCORING, IDLE], math.inf, 130, "its node has not worked on that for 120 s: see `bflnode health`"),
        ([SCORING], 30, 30, "its node is still working, so wait again"),
        ([answer(work_item(FINAL_SCORES, "it has failed"))], math.inf, 0, "it has failed"),
    ],
)
def test_a_wait_lasts_while_the_node_works_or_may_return(monkeypatch, answers, deadline, waited_s, problem):
    clock = Mock(monotonic=lambda: 10 * clock.sleep.call_count)
    monkeypatch.setattr(wait, "time", clock)
    source = Mock(side_effect=chain(answers, repeat(answers[-1])))

    left = wait.wait_for_work({"a": source}, "0", FEDERATED_WORK, Mock(), deadline=deadline)

    assert (clock.monotonic(), left) == (waited_s, {"a": work_item(FINAL_SCORES, problem)} if problem else {})
    source.assert_called_with("0", False)
