"""What follows from the facts: the sentences are whole, since operators read them whole."""

from dataclasses import replace

import pytest

from bflnode.node.runtime.health.findings import Cause, Finding, HealthSnapshot, Voter, diagnose, missing_stake

HOUR_MS = 3_600_000

OTHERS = tuple(Voter(name=name, stake=5) for name in ("aaaaaaaaaaaa", "bbbbbbbbbbbb", "cccccccccccc"))

WELL = HealthSnapshot(
    height=47, now_ms=1_700_000_000_000, tolerance_ms=5_000, patience_s=15, stake=5, others=OTHERS, peers=3
)
"""One of four validators with equal stake, in a chain that goes on."""

LATE = replace(WELL, late_s=24.0, round=3)


def with_others(facts: HealthSnapshot, *changes: dict[str, object]) -> HealthSnapshot:
    """The facts with something else about the first of the others."""
    changed = [replace(voter, **change) for voter, change in zip(OTHERS, changes, strict=False)]  # type: ignore[arg-type]  # tests name fields of the dataclass
    return replace(facts, others=(*changed, *OTHERS[len(changes) :]))


def away(unheard_s: float | None) -> dict[str, object]:
    return {"is_connected": False, "has_voted": False, "has_left": True, "unheard_s": unheard_s}


def only(facts: HealthSnapshot) -> Finding:
    (finding,) = diagnose(facts)
    return finding


def test_a_chain_without_work_is_well_however_old_its_last_block_is() -> None:
    idle = with_others(WELL, *[{"has_voted": False}] * 3)
    assert diagnose(replace(idle, date_ahead_ms=-59_000)) == ()


def test_a_block_that_is_due_has_the_time_that_a_few_rounds_take() -> None:
    halted = with_others(LATE, away(20), away(20))
    assert diagnose(replace(halted, late_s=15.0)) == ()
    assert diagnose(replace(halted, late_s=15.1)) != ()


def test_missing_stake_is_that_of_the_finding_about_the_quorum() -> None:
    unreachable = {"is_connected": False, "is_unreachable": True}
    assert missing_stake(with_others(LATE, away(20), away(20))) == 10
    assert missing_stake(replace(with_others(LATE, away(20), away(20)), silence="its WAL is missing")) == 15
    assert missing_stake(with_others(WELL, unreachable, unreachable)) == 10
    assert missing_stake(with_others(LATE, away(20))) == 0
    assert missing_stake(with_others(WELL, *[{"has_voted": False}] * 3)) == 0


def test_validators_that_are_away_are_named_with_their_stake_and_since_when() -> None:
    finding = only(with_others(LATE, away(25.4), away(None)))
    assert finding.cause is Cause.NO_QUORUM
    assert finding.whose == "this machine, or the operators of aaaaaaaaaaaa and bbbbbbbbbbbb"
    assert str(finding) == (
        "no new block for 24 s, although one is due: validators with 50 % of the stake are voting, and more than two "
        "thirds are needed. Missing are aaaaaaaaaaaa (25 %, away, last seen 25 s ago) and bbbbbbbbbbbb (25 %, away, "
        "not seen yet): their operators have to start them, or run `bflnode health` there; if all is well there, "
        "check this machine's network; the chain resumes automatically once enough validators vote"
    )


@pytest.mark.parametrize(("absent_stake", "share"), [(1000, "exactly two thirds"), (1001, "66 %")])
def test_a_share_without_a_quorum_is_not_rounded_up_to_one(absent_stake, share):
    others = (Voter(name="a", stake=1000), Voter(name="b", stake=absent_stake, has_voted=False))
    assert f"validators with {share} of the stake are voting" in only(replace(LATE, stake=1000, others=others)).text


def test_one_of_four_that_is_away_explains_no_standstill() -> None:
    assert only(with_others(LATE, away(25))).cause is Cause.STANDSTILL


def test_a_new_chain_is_ready_only_once_a_quorum_is_connected() -> None:
    new, silent = replace(WELL, height=0), {"has_voted": False}
    assert diagnose(with_others(new, away(None), silent, silent)) == ()
    finding = only(with_others(new, away(None), away(None), silent))
    assert finding.cause is Cause.NO_QUORUM
    assert finding.text.startswith("the chain has no block yet: validators with 50 % of the stake")


def test_two_thirds_are_not_enough() -> None:
    three = replace(LATE, others=OTHERS[:2])
    assert only(replace(three, others=(replace(OTHERS[0], **away(9)), OTHERS[1]))).cause is Cause.NO_QUORUM  # type: ignore[arg-type]  # as above


def test_a_single_one_that_is_away_is_spoken_of_as_one() -> None:
    finding = only(replace(with_others(LATE, away(25)), others=with_others(LATE, away(25)).others[:1]))
    assert finding.whose == "this machine, or the operator of aaaaaaaaaaaa"
    assert "Missing is aaaaaaaaaaaa (50 %, away, last seen 25 s ago)" in finding.text
    assert "its operator has to start it" in finding.remedy


def test_a_node_that_sees_no_validator_looks_at_its_own_network_last() -> None:
    finding = only(with_others(LATE, away(30), away(30), away(30)))
    assert finding.whose.startswith("this machine, or the operators of")
    assert finding.remedy.endswith("if all is well there, check this machine's network")


def test_a_guest_of_a_stopped_testnet_is_told_so_briefly() -> None:
    guest = with_others(replace(LATE, stake=0, peers=0, is_testnet=True), away(30), away(30), away(30))
    assert list(map(str, diagnose(guest))) == [
        "the testnet has disconnected: if it was stopped, run `bflnode testnet up` on its machine, or stop this node",
        "no blocks arrive without the testnet's validators",
    ]


def test_validators_that_are_there_and_do_not_vote_are_told_from_those_that_are_away() -> None:
    text = only(with_others(LATE, {"has_voted": False, "blocks_behind": 300}, {"has_voted": False})).text
    assert "aaaaaaaaaaaa (25 %, connected, but 300 blocks behind)" in text
    assert "bbbbbbbbbbbb (25 %, connected, but not voting)" in text


def test_who_votes_through_others_need_not_be_a_peer() -> None:
    far = {"is_connected": False, "unheard_s": 24.0}
    assert only(with_others(LATE, far, far)).cause is Cause.STANDSTILL


def test_a_key_that_may_not_vote_is_said_once_it_lasts_longer_than_a_start() -> None:
    silent = replace(WELL, silence="another process signs with this key", silent_s=14.0)
    assert diagnose(silent) == ()
    finding = only(replace(silent, silent_s=16.0))
    assert finding.cause is Cause.NO_VOTE
    assert str(finding).endswith("is not voting: another process signs with this key")


def test_a_key_that_may_not_vote_is_said_at_once_if_every_block_needs_it() -> None:
    silent = replace(WELL, others=OTHERS[:2], silence="the log is new")
    assert only(silent).cause is Cause.NO_VOTE
    assert only(replace(silent, is_syncing=True)).cause is Cause.SYNCING


def test_an_own_vote_that_is_missing_counts_as_missing_stake() -> None:
    silent = replace(with_others(LATE, away(30)), silence="the log is new", silent_s=60.0)
    assert [finding.cause for finding in diagnose(silent)] == [Cause.NO_VOTE, Cause.NO_QUORUM]
    assert "Missing are this node (25 %, not voting) and aaaaaaaaaaaa" in diagnose(silent)[1].text


@pytest.mark.parametrize(("offset_ms", "side"), [(HOUR_MS, "behind"), (-HOUR_MS, "ahead of")])
def test_a_clock_that_differs_from_most_others_is_this_machines(offset_ms: int, side: str) -> None:
    finding = only(with_others(WELL, *[{"clock_ms": offset_ms + drift} for drift in (-20, 0, 40)]))
    assert (finding.cause, finding.whose) == (Cause.OWN_CLOCK, "this machine")
    assert finding.text == (
        f"this machine's clock is 60.0 min {side} the clocks of aaaaaaaaaaaa, bbbbbbbbbbbb and cccccccccccc, and the "
        "chain tolerates 5.0 s"
    )


def test_one_clock_that_is_off_is_no_matter_of_this_node_while_blocks_go_on() -> None:
    one = with_others(WELL, {"clock_ms": HOUR_MS}, {"clock_ms": 10}, {"clock_ms": -10})
    assert diagnose(one) == ()


def test_clocks_that_are_off_are_named_when_no_block_comes() -> None:
    finding = only(with_others(LATE, {"clock_ms": HOUR_MS}, {"clock_ms": -90_000}, {"clock_ms": -10}))
    assert finding.whose == "the operators of aaaaaaaaaaaa and bbbbbbbbbbbb"
    assert "aaaaaaaaaaaa is 60.0 min ahead and bbbbbbbbbbbb is 90.0 s behind" in finding.text


def test_a_last_block_from_a_clock_that_was_ahead_says_when_blocks_go_on() -> None:
    right = [{"clock_ms": 3}] * 3
    finding = only(with_others(replace(LATE, date_ahead_ms=HOUR_MS), *right))
    assert (finding.cause, finding.whose) == (Cause.DATE, "the operators of the validators")
    assert finding.goes_on == "the chain resumes automatically at 2023-11-14 23:13:20 UTC"
    assert "dated 60.0 min in the future, since a clock was wrong when it was made" in finding.text


def test_a_node_that_fetches_blocks_says_that_and_accuses_nobody() -> None:
    syncing = replace(with_others(LATE, away(30), away(30)), is_syncing=True)
    assert [str(finding) for finding in diagnose(syncing)] == ["it is catching up with its peers, at height 47"]


def test_what_the_released_version_said_is_said_in_the_same_words() -> None:
    alone = with_others(replace(WELL, peers=0, shortage="the quota is used up", missing_blocks="no peer has it"))
    assert [str(finding) for finding in diagnose(alone)] == [
        "no peer is connected: unless it has just started, check p2p.persistent_peers or give `bflnode start` a --peer",
        "no peer has it",
        "the quota is used up",
    ]
    assert diagnose(replace(WELL, peers=0, others=())) == ()


def test_a_disk_that_is_nearly_full_is_said_before_the_node_stops() -> None:
    finding = only(replace(WELL, free_bytes=80_000_000))
    assert str(finding).startswith("only 80 MB of disk are free, and a node that cannot write stops: free disk space")


def test_of_many_validators_the_largest_are_named_and_the_others_counted() -> None:
    many = tuple(Voter(name=f"{number:012d}", stake=1 + number, **away(5)) for number in range(9))  # type: ignore[arg-type]  # as above
    text = only(replace(LATE, others=many)).text
    assert "000000000008" in text
    assert "000000000003" not in text
    assert text.endswith(", and 4 more")
