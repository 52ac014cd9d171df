import pytest
from dns.resolver import BaseResolver, NoResolverConfiguration
from multiaddr.resolvers import DNSResolver

from bflnode.node.p2p.transport import name_servers


@pytest.mark.parametrize("content", [None, "", "# nameserver 127.0.0.1\n", "nameserver dns.test\n"])
def test_resolver_of_libp2p_is_created_without_a_name_server(tmp_path, monkeypatch, content):
    file, read = tmp_path / "resolv.conf", BaseResolver.read_resolv_conf
    if content is not None:
        file.write_text(content)
    monkeypatch.setattr(BaseResolver, "read_resolv_conf", lambda resolver, _: read(resolver, str(file)))
    monkeypatch.setattr(name_servers, "RESOLVER_CONFIGURATION", file)
    monkeypatch.setattr(DNSResolver, "__init__", DNSResolver.__init__)  # restores it after the test
    with pytest.raises((NoResolverConfiguration, ValueError)):
        BaseResolver()
    name_servers.allow_missing_name_server()
    DNSResolver()
