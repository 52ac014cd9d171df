"""Choosing the proxy, and keeping its password secret."""

import base64
import traceback
from pathlib import Path

import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.config.proxy import VARIABLES, Proxy, choose_proxy
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.diagnosis.secrets_removal import Secrets, without_secrets
from tests.node.drivers import genesis_of, key_of
from tests.node.stored_homes import home_with

PASSWORD = "s3cr@t/word"


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (*VARIABLES, "no_proxy", "NO_PROXY", "BFLNODE_P2P__PROXY"):
        monkeypatch.delenv(name, raising=False)


def test_the_setting_overrides_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    assert choose_proxy("") is None
    monkeypatch.setenv("HTTPS_PROXY", "variable:3128")
    monkeypatch.setenv("NO_PROXY", "a, b")
    assert choose_proxy("") == Proxy("variable", 3128, b"", "HTTPS_PROXY", ("a", "b"))
    assert choose_proxy("http://u:p%25@[::1]:8/", ["c"]) == Proxy("::1", 8, b"u:p%", "p2p.proxy", ("c", "a", "b"))
    assert choose_proxy("none") is None


def test_local_and_listed_hosts_bypass_the_proxy() -> None:
    proxy = Proxy("proxy", 1, exceptions=(".site.example", "10.0.0.0/8", "a.example:443", "b.example:80"))
    direct = ["localhost", "127.0.0.2", "::1", "fe80::1", "site.example", "X.Site.example.", "10.1.2.3", "a.example"]
    proxied = ["offsite.example", "192.0.2.7", "b.example"]
    assert [host for host in direct + proxied if proxy.applies_to(host, 443)] == proxied
    assert not Proxy("proxy", 1, exceptions=("*",)).applies_to("a.example", 443)


@pytest.mark.parametrize("form", ["socks5://user:{}@proxy:1", "http://user:{}", "http://user:{}@proxy:port"])
def test_an_invalid_url_is_refused_without_quoting_it(tmp_path: Path, form: str) -> None:
    home = home_with(tmp_path / "home", genesis_of(1), key_of(0), p2p={"proxy": form.format(PASSWORD)})
    with pytest.raises(HomeError, match=r"setting p2p\.proxy: expected http://") as raised:
        load_configuration(home)
    assert PASSWORD[:4] not in "".join(traceback.format_exception(raised.value))


def test_the_password_stays_out_of_dumps_and_its_file_stays_private(tmp_path: Path) -> None:
    home = home_with(tmp_path / "home", genesis_of(1), key_of(0), p2p={"proxy": f"user:{PASSWORD}@proxy:1"})
    settings = load_configuration(home)
    assert PASSWORD not in repr((settings, choose_proxy(settings.p2p.proxy)))
    assert without_secrets(settings.model_dump())["p2p"]["proxy"] == "[removed]@proxy:1"
    for form in (PASSWORD.encode(), base64.b64encode(f"user:{PASSWORD}".encode())):
        assert Secrets(home).remove_from(form) == b"[removed]"
    home.configuration_file.chmod(0o600)
    change_settings(home, {"rpc": {"port": 1}})
    assert home.configuration_file.stat().st_mode & 0o777 == 0o600
