"""What misdeeds lead to, without a network."""

from collections import Counter

from bflnode.consensus.codec.rejection import Reason
from bflnode.node.p2p.protection.bans import Bans
from bflnode.node.p2p.protection.penalties import REFUSAL_COST, PeerPenalties
from bflnode.node.p2p.protection.scores import Scores


class Court:
    """Misdeeds at one moment, and all that they lead to."""

    def __init__(self) -> None:
        self.refused: Counter[str] = Counter()
        self.sent_away: list[tuple[str, str]] = []
        self.bans = Bans(lambda: 0)
        self.misdeeds = PeerPenalties(
            "own", Scores(lambda: 0.0), self.bans, self.refused, lambda *told: self.sent_away.append(told)
        )


def test_the_fourth_violation_in_a_row_bans_a_peer_and_sends_it_away() -> None:
    court = Court()

    for number in range(5):
        court.misdeeds.charge("peer", f"violation {number}")

    assert [(ban.target, ban.reason) for ban in court.bans.all()] == [("peer", "violation 3")]
    assert court.sent_away == [("peer", "banned: violation 3")]
    assert court.refused == {"malformed": 5}


def test_a_refused_message_costs_little() -> None:
    court = Court()

    for _ in range(99):
        court.misdeeds.charge("peer", "late", REFUSAL_COST, Reason.WRONG_HEIGHT)

    assert (court.bans.all(), court.refused) == ((), {Reason.WRONG_HEIGHT.value: 99})


def test_neither_this_node_nor_who_is_cut_off_when_it_leaves_is_banned() -> None:
    court = Court()

    for _ in range(5):
        court.misdeeds.charge("own", "gossip that this node refuses itself")
    court.misdeeds.may_ban = False
    for _ in range(5):
        court.misdeeds.charge("peer", "a stream that broke")

    assert (court.bans.all(), court.sent_away, court.refused) == ((), [], {"malformed": 5})
