"""The record of a finding: its sentences, the owner's file, and the findings that follow from screening's verdicts."""

import logging
from dataclasses import replace

import pytest

from bflnode.consensus.chain.screen_records import SumMeasurement
from bflnode.consensus.rounds.screening.sum_bounds import vector_verdict
from bflnode.node.config.home import Home
from bflnode.node.findings.record import SiteFinding, record_finding, rounds_text, stored_findings
from bflnode.node.findings.screening import own_sums_finding, task_warnings
from bflnode.node.queries.rounds import round_json
from bflnode.node.queries.task_remarks import earlier_remarks, task_remarks
from bflnode.node.runtime.health.screening_health import ScreeningLog
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play
from tests.consensus.rounds.test_convergence import explained

POSSIBLE = SumMeasurement(norm=200_000, noise=5_000, deficit=0, dimensions=20, noise_factor=8_000)


def test_successive_rounds_are_a_range():
    texts = [rounds_text(numbers) for numbers in ([3], [3, 4], [1, 2, 3, 5, 7, 8, 9])]
    assert texts == ["round 3", "rounds 3 and 4", "rounds 1 to 3, 5 and 7 to 9"]


@pytest.mark.parametrize(
    ("changes", "kind", "measurement", "limit", "names_growth"),
    [
        ({"norm": 9_000_000}, "sums-norm", 9000, 570, True),
        ({"noise": 900_000}, "sums-noise", 900, 121, False),
        ({"deficit": 40_000}, "sums-counts", -40, -30, False),
    ],
)
def test_each_test_of_sums_has_its_measurement_and_limit(changes, kind, measurement, limit, names_growth):
    verdict = vector_verdict(replace(POSSIBLE, **changes), [480], 2000)
    found = own_sums_finding(verdict, "ab", 3, 480, is_hidden=False)

    assert (found.kind, found.measurement, round(found.limit)) == (kind, measurement, limit)
    assert f"{measurement:,}, limit {limit}" in found.evidence
    assert ("480 persons" in found.evidence, "much more data" in found.remedy) == (True, names_growth)
    assert own_sums_finding(vector_verdict(POSSIBLE, [480], 2000), "ab", 3, 480, is_hidden=False) is None


@pytest.mark.parametrize(("edition", "norm", "is_shown"), [(12, 160, False), (12, 250, True), (11, 210, True)])
def test_a_slight_clip_is_only_in_the_explanation_of_pay(caplog, edition, norm, is_shown):
    caplog.set_level(logging.INFO)
    harness, log = ordered(TERMS, FOUR, edition=edition), ScreeningLog()
    log.follow(harness.tree, harness.account(0))
    settled = play(harness, (norm, 100, 100, 100))
    log.follow(harness.tree, harness.account(0))
    answer = round_json(settled, harness.task)

    assert answer["clients"][0]["screening"]["is_clipped"]
    assert "was clipped" in " ".join(explained(harness, settled, 0)["explanation"])
    assert [bool(answer["findings"]), bool(answer["remarks"]), "was clipped" in caplog.text] == [is_shown] * 3
    assert task_remarks(harness.tree, harness.task) == []


def test_a_task_names_the_rounds_that_left_a_repaired_site_out():
    harness = ordered(TERMS, FOUR, rounds=6)
    for number in range(1, 7):
        play(harness, FAULTY if number in (2, 3) else (100,) * 4)

    assert task_remarks(harness.tree, harness.task) == []
    (remark,) = earlier_remarks(harness.tree, harness.task, task_warnings(harness.tree, harness.task))
    assert remark.startswith(f"The update of {harness.account(0).hex()[:12]} was left out in rounds 2 and 3. ")


def test_the_owners_file_survives_damage_and_keeps_one_finding_per_round_and_kind(tmp_path):
    home, task, finding = Home(tmp_path), bytes(32), SiteFinding(kind="odd", site="ab", round=1, summary="is odd")
    record_finding(home, task, "name", finding, "ab")
    (path,) = (tmp_path / "data" / "findings").iterdir()
    path.write_text("[{")
    assert stored_findings(home, task) == ()
    for _ in range(2):
        record_finding(home, task, "name", finding, "ab")
    assert (stored_findings(home, task), path.stat().st_mode & 0o777) == ((replace(finding, is_private=True),), 0o600)
