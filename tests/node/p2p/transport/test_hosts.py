"""Addresses in one form, and whose they are."""

import pytest

from bflnode.node.p2p.transport.hosts import plain_host, source_of


@pytest.mark.parametrize(
    ("host", "plain", "source"),
    [
        ("192.0.2.7", "192.0.2.7", "192.0.2.7"),
        ("::ffff:192.0.2.7", "192.0.2.7", "192.0.2.7"),
        ("0:0::1", "::1", "::1"),
        ("fe80::1%eth0", "fe80::1", "fe80::1"),
        ("fd00::2", "fd00::2", "fd00::2"),
        ("2a00:1450:4001:82b::200e", "2a00:1450:4001:82b::200e", "2a00:1450:4001:82b::/64"),
        ("2a00:1450:4001:82b::/64", "2a00:1450:4001:82b::/64", "2a00:1450:4001:82b::/64"),
        ("node1", "node1", "node1"),
    ],
)
def test_an_address_has_one_form_and_a_customer_one_source(host: str, plain: str, source: str) -> None:
    assert (plain_host(host), source_of(host)) == (plain, source)
