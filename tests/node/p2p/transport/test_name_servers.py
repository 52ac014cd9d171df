import subprocess

import pytest
from dns.resolver import NoResolverConfiguration, Resolver
from multiaddr.resolvers import DNSResolver

from bflnode.node.p2p.transport import name_servers
from bflnode.node.workers.launcher_messages import READY_LINE
from tests.offline import offline
from tests.ready_python import REAL_PYTHON

needs_namespaces = pytest.mark.skipif("not offline()", reason="namespaces are not permitted here")


@pytest.fixture
def configuration(tmp_path, monkeypatch):
    """A resolv.conf that names a server at the time of the import."""
    (file := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.53\n")
    monkeypatch.setattr(name_servers, "RESOLVER_CONFIGURATION", file)
    monkeypatch.setattr(DNSResolver, "__init__", DNSResolver.__init__)  # restores it after the test
    name_servers.allow_missing_name_server()
    return file


def test_resolver_of_libp2p_keeps_the_name_servers(configuration):
    assert DNSResolver()._resolver.nameservers == ["127.0.0.53"]


@pytest.mark.parametrize("content", [None, b"", b"# nameserver 127.0.0.1\n", b"nameserver dns.test\n", b"# \xfc\n"])
def test_resolver_of_libp2p_is_created_after_the_machine_has_lost_its_name_server(configuration, content):
    configuration.unlink()
    if content is not None:
        configuration.write_bytes(content)
    with pytest.raises((NoResolverConfiguration, ValueError)):
        Resolver(str(configuration))

    assert DNSResolver()._resolver.nameservers == []


def run_offline(*arguments):
    """A real Python, because the fork server has imported libp2p already."""
    done = subprocess.run([*offline(), REAL_PYTHON, "-P", *arguments], input=b"", capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


@pytest.mark.slow
@needs_namespaces
def test_launcher_starts_without_a_name_server(short_path):
    assert run_offline("-m", "bflnode.node.workers.launcher", short_path / "socket", "--tied") == READY_LINE


@pytest.mark.slow
@needs_namespaces
def test_any_module_may_import_libp2p_first_and_none_pays_for_that_earlier():
    run_offline("-c", "import sys, bflnode.node.p2p; assert 'dns' not in sys.modules; import libp2p")
