"""Which values of `--address` are refused, which cause a warning, and where a node then listens."""

import socket
from pathlib import Path

import pytest

from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.membership.founding.address import address_fault, is_foreign, lost_address_warnings
from bflnode.node.p2p.transport.addresses import parse_address
from bflnode.node.p2p.transport.hosts import NAME_RULE, host_to_listen_on
from bflnode.node.p2p.transport.streams import TransportError
from tests.node.command_line import read, run
from tests.node.membership.founding.founders import NETWORK

HOSTS_FILE = {
    "four": ["192.0.2.7"],
    "six": ["2001:db8::7"],
    "both": ["2001:db8::7", "192.0.2.7"],
    "debian": ["127.0.1.1"],
    "debian-six": ["127.0.1.1", "2001:db8::7"],
}


@pytest.fixture
def hosts_file(monkeypatch):
    def look_up(name, *_, **__):
        if name not in HOSTS_FILE:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(0, 0, 0, "", (host, 0)) for host in HOSTS_FILE[name]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: True)


@pytest.fixture
def north(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run("found", "--name", "north", "--home", "north").exit_code == 0
    return Home(tmp_path / "north")


def words(result):
    return " ".join(result.output.split())


@pytest.mark.parametrize("name", ["lab_pc", "pc--01", "-pc", "pc-", "lab..test", "x" * 64])
def test_a_name_that_no_multiaddr_holds_is_refused_with_its_reason(name):
    assert NAME_RULE in address_fault(name)
    with pytest.raises(TransportError, match=NAME_RULE):
        parse_address(f"/dns/{name}/tcp/1/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA")


@pytest.mark.parametrize("address", ["Lab-PC", "lab.test.", "lab--01", "xn--mnchen-3ya.test", "169.254.0.7", "::1"])
def test_other_addresses_are_accepted(address):
    assert address_fault(address) is None


@pytest.mark.parametrize(
    "command",
    [
        "found --name south --home new",
        "init --genesis north/config/genesis.json --home new",
        "start --join south.invitation --home new",
        "start --home north",
    ],
)
def test_commands_refuse_such_a_name_before_they_write(north, command):
    result = run(*command.split(), "--address", "lab_pc")

    assert (result.exit_code, NAME_RULE in words(result)) == (1, True)
    assert (Path("new").exists(), load_configuration(north).p2p.external_host) == (False, "")


@pytest.mark.parametrize(
    ("address", "host"),
    [
        *(("six", "::"), ("debian-six", "::"), ("localhost", "127.0.0.1")),
        *((name, "0.0.0.0") for name in ("four", "both", "debian", "unknown")),
    ],
)
def test_a_node_listens_on_ipv6_if_its_name_has_nothing_else(hosts_file, address, host):
    assert host_to_listen_on(address) == host


def test_a_machine_without_ipv6_listens_on_ipv4_whatever_its_name(hosts_file, monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)

    assert host_to_listen_on("six") == "0.0.0.0"


def test_a_link_local_address_causes_a_warning_and_is_no_place_to_listen(tmp_path):
    result = run("found", "--name", "north", "--home", str(tmp_path / "north"), "--address", "fe80::7")

    assert (result.exit_code, "no node can dial fe80::7, since it is link-local" in words(result)) == (0, True)
    assert is_foreign("fe80::7")
    assert "link-local" in address_fault("fe80::7%eth0")


@pytest.mark.parametrize(("address", "cause"), [("fe80::7", "it is link-local"), ("lab_pc", NAME_RULE)])
def test_a_home_that_has_stored_such_an_address_warns(north, address, cause):
    change_settings(north, {"p2p": {"external_host": address}})

    assert [text.rpartition(": ")[0] for text in lost_address_warnings(north)] == [
        f"no node can dial {address}, since {cause}"
    ]


@pytest.mark.parametrize(("flags", "port"), [((), 31000), (("--port", "31002"), 31002)])
def test_founders_announce_and_store_the_port_of_the_environment(tmp_path, monkeypatch, flags, port):
    monkeypatch.chdir(tmp_path)
    Path("network.toml").write_text(NETWORK)
    with monkeypatch.context() as patch:
        patch.setenv("BFLNODE_P2P__PORT", "31000")
        patch.setenv("BFLNODE_RPC__PORT", "31001")
        assert read("found", "--name", "north", "--home", "north", *flags)["port"] == port
        member = read("init", "--network", "network.toml", "--name", "south", "--home", "south", *flags)
    assert f"/tcp/{port}/" in member["address"]
    for name in ("north", "south"):
        stored = load_configuration(Home(tmp_path / name))
        assert (stored.p2p.port, stored.rpc.port) == (port, 31001)
