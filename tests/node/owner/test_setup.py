"""Consent given while joining never weakens what the owner has set."""

from bflnode.node.owner.setup import consent_to_sums
from bflnode.node.privacy.policy import load_policies
from tests.node.nodes import small_network


def test_joining_keeps_the_owners_peers_and_collusion_threshold(tmp_path):
    home = small_network(tmp_path).homes[0]
    consent_to_sums(home, peers=[bytes([1]) * 32], min_colluders=3)
    before = load_policies(home)
    consent_to_sums(home, peers=[bytes([2]) * 32], min_colluders=1)
    assert load_policies(home) == before
    assert before["shard"].min_colluders == 3
