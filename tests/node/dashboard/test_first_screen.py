"""The first page's gain and chart."""

import json
import re
from dataclasses import replace

from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.node.dashboard.formatting import Gain, gain
from bflnode.node.journal import Journal, RoundEntry
from bflnode.node.models.verdicts import running_verdict
from tests.consensus.economy.contract_harness import cancel, ordered
from tests.node.stored_homes import home_of

from .test_public_pages import entry, visitor


def test_a_gain_is_coloured_only_outside_the_confidence_interval():
    def shown(federated, alone, samples):
        measured = RoundEntry("", 1, 0, post=Evaluation(federated, 1.0, samples, ()), control_accuracy=alone)
        return gain([], running_verdict([measured, RoundEntry("", 2, 0, post_accuracy=0.9)], is_table=False))

    assert shown(0.8, 0.7, 500) == Gain(
        "+10.0 ± 6.2 points", "better after round 1: accuracy 80.0 %, alone 70.0 %", "good"
    )
    assert shown(0.7, 0.8, 500) == Gain(
        "-10.0 ± 6.2 points", "worse after round 1: accuracy 70.0 %, alone 80.0 %", "warn"
    )
    assert shown(0.8, 0.7, 50) == Gain(
        "+10.0 ± 20.0 points", "cannot tell after round 1: accuracy 80.0 %, alone 70.0 %"
    )


def test_without_a_verdict_the_gain_is_an_untested_difference_and_never_a_plain_score():
    assert gain([entry(1, 0.8, 0.7, 500)]) == Gain(
        "+10.0 points", "no significance test: accuracy 80.0 %, alone 70.0 %"
    )
    assert gain([entry(1, 0.8, None, 500)]) == Gain("-", "no local-only baseline to compare with: accuracy 80.0 %")


def test_a_gain_in_loss_says_whether_the_loss_is_lower():
    def figure(name):
        return gain([{"number": 1, "metrics": {"post": {name: 0.25}, "control": {name: 0.5}}}]).figure

    assert (figure("loss"), figure("dice")) == ("0.25 lower log loss", "-")


def test_a_page_has_one_baseline(tmp_path):
    harness = ordered()
    home = home_of(tmp_path, harness)
    for number in range(1, 21):
        alone = 0.801 if number == 1 else 0.718
        Journal(home.rounds).update(Slot(harness.task_id, number, 0), post_accuracy=0.9, control_accuracy=alone)

    with visitor(home) as browser:
        page = browser.get("/").text

    assert re.findall(r"alone ([\d.]+)\s%", page) == ["71.8", "71.8"]


def test_the_gain_does_not_wrap_between_a_number_and_its_percent_sign(tmp_path):
    harness = ordered()
    home = home_of(tmp_path, harness)
    Journal(home.rounds).update(Slot(harness.task_id, 1, 0), post_accuracy=0.9, control_accuracy=0.7)

    with visitor(home) as browser:
        page = browser.get("/").text

    assert "accuracy 90.0\N{NO-BREAK SPACE}%, alone 70.0\N{NO-BREAK SPACE}%</small>" in page


def test_the_chart_spans_a_long_task_with_a_bounded_number_of_points(tmp_path):
    harness = ordered()
    home = home_of(tmp_path, harness)
    home.rounds.mkdir(exist_ok=True)
    for number in range(1, 601):
        content = {"task": harness.task_id.hex(), "number": number, "attempt": 0, "post_accuracy": 0.5}
        (home.rounds / f"{number}.json").write_text(json.dumps(content))

    with visitor(home) as browser:
        page = browser.get("/").text

    assert ">round 1</text>" in page
    assert ">600</text>" in page
    assert page.count("<circle") < 300


def test_metrics_by_round_are_stacked_with_labels_for_phones(tmp_path):
    harness = ordered()
    home = home_of(tmp_path, harness)
    for number in (1, 2, 3):
        Journal(home.rounds).update(replace(harness.slot, number=number), received_accuracy=0.4, post_accuracy=0.5)

    with visitor(home) as browser:
        table = browser.get("/me").text.partition("Metrics by round")[2].partition("</table>")[0]

    assert 'class="stacked compact"' in table
    assert table.count("<td") == table.count("<td data-label") == 21


def test_a_pending_cancellation_is_shown(tmp_path):
    harness = ordered()
    cancel(harness)
    with visitor(home_of(tmp_path, harness)) as browser:
        page = browser.get("/").text
    assert "The task is cancelled, so this round is its last." in page
    assert '"status">cancelling<' in page
