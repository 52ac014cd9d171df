"""The table and chart of a client's contribution by round."""

import re
from itertools import pairwise
from pathlib import Path

import pytest
from click.testing import CliRunner

from bflnode.consensus.chain.task import TaskStatus
from bflnode.node.api.learning_types import WorthRound
from bflnode.node.cli.root import bflnode
from bflnode.node.dashboard.contribution import contribution_chart, contribution_rows
from bflnode.node.queries.contribution import summarise_contribution
from tests.node.dashboard.test_public_pages import visitor
from tests.node.queries.test_contribution import learned
from tests.node.stored_homes import home_of


def evaluated(number: int, alone: int, last: int) -> WorthRound:
    return {"number": number, "included": True, "counts": True, "alone": alone, "last": last}


def skipped(number: int, *, counts: bool = False) -> WorthRound:
    return {"number": number, "included": not counts, "counts": counts, "alone": None, "last": None}


MIXED = [evaluated(1, 300_000, 100_000), skipped(2, counts=True), evaluated(3, -2, -199_998), skipped(4), skipped(5)]


def test_rows_show_the_mean_gain_and_merge_skipped_rounds() -> None:
    assert contribution_rows(MIXED) == [
        ("1", "0.2000", "0.3000", "0.1000", ""),
        ("2", "-", "-", "-", "no update included"),
        ("3", "-0.1000", "0.0000", "-0.2000", ""),
        ("4-5", "-", "-", "-", "not counted"),
    ]


def test_a_negative_bar_hangs_below_the_zero_line_at_its_round() -> None:
    chart = contribution_chart(MIXED)
    up, down = chart.bars
    ticks = {tick.text: tick.y for tick in chart.value_ticks}

    assert list(ticks) == ["-0.1", "0", "0.1", "0.2"]
    assert (up.y, up.y + up.height) == pytest.approx((ticks["0.2"], chart.zero_y))
    assert (down.y, down.y + down.height) == pytest.approx((ticks["0"], ticks["-0.1"]))
    assert down.x + down.width / 2 == pytest.approx(chart.round_ticks[2].x)
    assert (up.is_negative, down.is_negative) == (False, True)


@pytest.mark.parametrize("values", [[0], [1], [-70_000], [2**32, -1], range(-500, 500)])
def test_bars_fit_the_chart_and_labels_are_few(values: list[int]) -> None:
    chart = contribution_chart([evaluated(number, value, value) for number, value in enumerate(values, 1)])

    assert len(chart.bars) == len(values)
    assert all(chart.left <= bar.x < bar.x + bar.width <= chart.width for bar in chart.bars)
    assert all(0 <= bar.y <= bar.y + bar.height <= chart.height for bar in chart.bars)
    assert all(left.x + left.width < right.x for left, right in pairwise(chart.bars))
    assert 2 <= len(chart.value_ticks) <= 6
    assert 1 <= len(chart.round_ticks) <= 10


def test_there_is_no_chart_without_a_value() -> None:
    assert contribution_chart([skipped(1)]) is None


def test_the_summary_says_that_a_negative_total_counts_as_zero() -> None:
    terms = {"stage": "done", "included": 1, "by_rounds": "", "worth": -2500, "worths": 9, "amount": 0, "pot": 10**6}

    assert summarise_contribution(terms) == (
        "The client contributed -0.0025 nats over the task (a negative total counts as zero) "
        "and received 0.000000 of the 1.000000 tokens in the contribution pool."
    )


def test_contributions_appear_once_the_task_is_evaluated(tmp_path: Path) -> None:
    harness = learned()
    with visitor(home_of(tmp_path / "before", harness)) as browser:
        before = browser.get("/rounds/2?task=order").text
    while harness.task.status is TaskStatus.VALUING:
        harness.step()
    home = home_of(tmp_path / "after", harness)
    with visitor(home) as browser:
        after = browser.get("/rounds/2?task=order").text
    printed = CliRunner().invoke(bflnode, ["reward", "explain", "--task", "order", "--home", str(home.root)]).output

    assert before.count("Contributions are not evaluated yet") == 1
    assert "standalone gain" not in before
    assert after.count("The client contributed") == 1
    bars = re.findall(r"<title>round (\d): (\S+) nats", after)
    assert [number for number, _ in bars] == ["1", "2"]
    for number, value in bars:
        assert f"<tr><td>{number}</td><td>{value}</td>" in after
        assert re.search(rf"^ *{number} +{value} ", printed, re.MULTILINE)
