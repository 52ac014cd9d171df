"""Single points of failure, compared with a search of all sets of nodes."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.quorum import ValidatorSet
from bflnode.node.runtime.health.connectivity import OutageRisk, Report, outage_risk, topology_of

NODES = A, B, C, D, E, F = [bytes([index]) * 32 for index in range(6)]
FOUR = ValidatorSet(tuple(Validator(account, 10) for account in (A, B, C, D)))
STAR = [(A, B), (A, C), (A, D)]
MESH = list(combinations((A, B, C, D), 2))


def reports(edges, silent=()):
    peers = {node: frozenset(end for edge in edges if node in edge for end in edge) - {node} for node in NODES}
    return {node: Report(1.0, peers[node]) for node in NODES if node not in silent}


def test_a_hub_is_uncertain_only_if_unreported_connections_could_form_a_quorum():
    def risk(*silent):
        return outage_risk(topology_of(A, reports(STAR, silent), {}), FOUR)

    assert risk() == risk(C, D) == OutageRisk(True, by_relaying=(A,))
    assert risk(B, C, D) == OutageRisk(True, uncertain=(A,))


def test_a_validator_that_does_not_sign_makes_the_others_critical():
    assert outage_risk(topology_of(A, reports(MESH), {}), FOUR, frozenset({D})) == OutageRisk(True, (A, B, C))


def test_old_reports_do_not_keep_a_lost_peer_online():
    known = reports(MESH) | {A: Report(5.0, frozenset({B, C}))}
    assert D not in topology_of(A, known, {D: 2.0}).links
    known[B] = Report(3.0, known[B].peers)
    assert topology_of(A, known, {D: 2.0}).links[D] == {B}


def test_a_newer_report_removes_a_distant_member():
    known = reports(STAR) | {A: Report(2.0, frozenset({B, C}))}
    assert topology_of(B, known, {}).links == {A: {B, C}, B: {A}, C: {A}}


def test_a_members_own_old_report_does_not_keep_it_online_behind_a_silent_peer():
    assert topology_of(B, reports(STAR, silent=[A]), {}).links == {A: {B}, B: {A}}


@given(st.sets(st.sampled_from(list(combinations(NODES, 2))), min_size=5), st.tuples(*[st.integers(2, 3)] * 5))
def test_critical_members_are_those_in_every_connected_quorum(edges, stakes):
    validators = ValidatorSet(tuple(map(Validator, NODES, stakes)))
    connected = {frozenset({node}) for node in NODES}
    for _ in NODES:
        connected |= {group.union(edge) for group in connected for edge in edges if group.intersection(edge)}
    quorums = [group for group in connected if validators.is_quorum(validators.weight_of(group))]

    risk = outage_risk(topology_of(A, reports(edges), {}), validators)

    assert risk.has_quorum == any(A in group for group in quorums)
    assert {*risk.by_power, *risk.by_relaying} == (frozenset.intersection(*quorums) if risk.has_quorum else set())
