"""Votes that go to the leader of round 0, and the certificate that it hands out."""

from bflnode.consensus.chain.block import NIL, Validator, VoteKind
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.consensus.codec.keys import SecretKey
from bflnode.consensus.codec.types import BlockId
from bflnode.consensus.tendermint.collection import COLLECTED_FROM, first_receivers, is_collected
from bflnode.consensus.tendermint.machine import Machine
from bflnode.consensus.tendermint.messages import (
    CertificateDue,
    Decide,
    Effect,
    Persist,
    Schedule,
    SendCertificate,
    SendVote,
    Step,
    VoteReceived,
)
from tests.consensus.machines import (
    HEIGHT,
    KEYS,
    PARAMETERS,
    PRECOMMIT,
    PREVOTE,
    VALIDATORS,
    block_of,
    go_to_round,
    leader,
    proposal_of,
    propose,
    signed,
    vote,
    vote_of,
)

A, B, C, D = (key.account for key in KEYS)
READER = SecretKey(bytes(32)).account


def collecting(number: int) -> Machine:
    machine = Machine(
        KEYS[number].account, PARAMETERS, height=HEIGHT, validators=VALIDATORS, leader=leader, collects=True
    )
    assert machine.start() == ()
    return machine


def collectors_of(effects: tuple[Effect, ...]) -> list[object]:
    return [effect.collector for effect in effects if hasattr(effect, "collector")]


def handed_out(machine: Machine, kind: VoteKind, block_id: BlockId, voters: tuple[int, ...]) -> tuple[Effect, ...]:
    """Votes that come from the leader."""
    events = (VoteReceived(vote_of(number, kind, 0, block_id), sender=A) for number in voters)
    return tuple(effect for event in events for effect in machine.step(event))


def test_a_vote_for_the_block_of_round_0_goes_to_its_leader_and_to_all_if_no_certificate_comes() -> None:
    machine, block = collecting(1), block_of(0)
    effects = propose(machine, proposal_of(0, block))
    assert collectors_of(effects) == [A]
    due = CertificateDue(HEIGHT, PREVOTE)
    assert Schedule(due, PARAMETERS.propose_timeout_ms) in effects
    assert machine.step(due) == (), "the own vote hasn't come back from the log"
    vote(machine, PREVOTE, 0, block.id, (1,))
    assert machine.step(due) == (SendVote(vote_of(1, PREVOTE, 0, block.id)),)
    assert machine.step(due) == ()


def test_who_gets_certificates_bothers_nobody() -> None:
    machine, block = collecting(1), block_of(0)
    propose(machine, proposal_of(0, block))
    for kind in (PREVOTE, PRECOMMIT):
        vote(machine, kind, 0, block.id, (1,))
        effects = handed_out(machine, kind, block.id, (0, 2))
        assert not any(isinstance(effect, SendVote) for effect in effects)
        assert machine.step(CertificateDue(HEIGHT, kind)) == ()
    assert machine.current_step is Step.DECIDED


def test_who_completes_a_quorum_from_others_who_got_no_certificate_sends_them_its_vote() -> None:
    """Else the first to decide would leave the others without a quorum."""
    machine, block = collecting(1), block_of(0)
    propose(machine, proposal_of(0, block))
    for kind in (PREVOTE, PRECOMMIT):
        vote(machine, kind, 0, block.id, (1, 2))
        assert SendVote(vote_of(1, kind, 0, block.id)) in vote(machine, kind, 0, block.id, (3,))


def test_the_leader_hands_out_each_quorum_before_it_waits_for_its_disk() -> None:
    machine, block = collecting(0), block_of(0)
    propose(machine, proposal_of(0, block))
    for kind, then in ((PREVOTE, Persist), (PRECOMMIT, Decide)):
        assert not any(isinstance(effect, SendCertificate) for effect in vote(machine, kind, 0, block.id, (0, 1)))
        first, second, *_ = vote(machine, kind, 0, block.id, (3,))
        assert first == SendCertificate(tuple(vote_of(number, kind, 0, block.id) for number in (0, 1, 3)))
        assert isinstance(second, then)
        assert machine.step(CertificateDue(HEIGHT, kind)) == ()


def test_only_the_leader_hands_out_a_quorum() -> None:
    machine, block = collecting(1), block_of(0)
    propose(machine, proposal_of(0, block))
    for kind in (PREVOTE, PRECOMMIT):
        effects = vote(machine, kind, 0, block.id, (0, 1, 2))
        assert not any(isinstance(effect, SendCertificate) for effect in effects)
    assert machine.current_step is Step.DECIDED


def test_an_observer_hands_out_nothing() -> None:
    machine = Machine(None, PARAMETERS, height=HEIGHT, validators=VALIDATORS, leader=leader, collects=True)
    block = block_of(0)
    machine.start()
    effects = propose(machine, proposal_of(0, block))
    for kind in (PREVOTE, PRECOMMIT):
        effects += vote(machine, kind, 0, block.id, (0, 1, 2))
    assert {type(effect) for effect in effects} == {Schedule, Decide}


def test_votes_for_nil_and_of_later_rounds_go_to_all() -> None:
    machine = collecting(0)
    assert signed(PREVOTE, 0, NIL) in propose(machine, proposal_of(0, block_of(0)), is_valid=False)
    go_to_round(machine, 1)
    block = block_of(1)
    assert signed(PREVOTE, 1, block.id) in propose(machine, proposal_of(1, block))


def test_who_gets_a_vote_at_once() -> None:
    peers = {"a": A, "c": C, "d": D, "reader": READER}
    assert first_receivers(peers, VALIDATORS, B, None) == ("a", "c", "d", "reader")
    assert first_receivers(peers, VALIDATORS, B, A) == ("a", "reader")
    assert first_receivers({"c": C, "reader": READER}, VALIDATORS, B, A) == ("c", "reader"), "A isn't connected"
    assert first_receivers({"b": B, "reader": READER}, VALIDATORS, A, A) == ("reader",), "it collects itself"


def test_leaders_collect_where_validators_are_many() -> None:
    many = tuple(Validator(SecretKey(bytes([number]) * 32).account, 1) for number in range(COLLECTED_FROM))
    assert is_collected(ValidatorSet(many))
    assert not is_collected(ValidatorSet(many[1:]))
