"""Decisions and concurrent rounds under random schedules; `make simulate` runs 2,000."""

import pytest

from .consortium import GovernanceError, simulate_consortium


@pytest.mark.slow
def test_no_schedule_breaks_a_rule():
    covered = {name for seed in range(1, 6) for name, count in simulate_consortium(seed).covered if count}
    assert covered >= {"blocks with concurrent rounds", "REMOVE_MEMBER", "ADD_MEMBER"}


def test_a_key_replacement_evidence_and_a_settlement_in_one_block():
    assert simulate_consortium(1116).settled


@pytest.mark.parametrize(
    ("name", "defect"),
    [
        ("decisions.is_quorum", lambda *_: True),
        ("succession._renew_committee", lambda _work, current, _account: current),
    ],
)
def test_a_planted_defect_is_found(name, defect, monkeypatch):
    monkeypatch.setattr(f"bflnode.consensus.governance.{name}", defect)
    with pytest.raises(GovernanceError):
        list(map(simulate_consortium, range(1, 40)))
