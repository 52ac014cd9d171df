"""Single sign-on as the manual describes it, from an HTTP client to a running node."""

from contextlib import contextmanager

import httpx
import pytest

from bflnode.node.config.settings import change_settings
from tests.contrib.test_nginx import NGINX
from tests.e2e.network import DEADLINE_S, eventually, run_cli
from tests.e2e.sign_on import STEWARD, configure_node, needs_oauth2_proxy, nginx, oauth2_proxy
from tests.node.privacy.sites import founded, free_ports

pytestmark = [pytest.mark.slow, needs_oauth2_proxy, pytest.mark.skipif(NGINX is None, reason="nginx is not installed")]


@pytest.fixture(scope="module")
def sign_on(tmp_path_factory):
    """Runs a node behind nginx. The returned context adds oauth2-proxy, and yields a client and the provider."""
    folder = tmp_path_factory.mktemp("sign-on")
    [home] = founded(folder, settings="rounds = 1")
    port, sign_on_port, rpc_port = free_ports(0, 3)
    change_settings(home, {"rpc": {"port": rpc_port}, "p2p": {"port": 0}, "training": {"enabled": False}})

    @contextmanager
    def start(*options):
        client = httpx.Client(
            base_url=f"https://localhost:{port}/bflnode",
            verify=False,
            trust_env=False,
            follow_redirects=True,
            timeout=DEADLINE_S,
        )
        with client, oauth2_proxy(folder, port, sign_on_port, *options) as provider:
            yield client, provider

    with nginx(folder, configure_node(home, port, sign_on_port)):
        run_cli("start", "--background", "--home", str(home.root))
        try:
            yield start
        finally:
            run_cli("stop", "--home", str(home.root))


def is_inbox(response):
    return (response.status_code, response.url.path) == (200, "/bflnode/steward") and STEWARD in response.text


def test_only_listed_addresses_are_stewards(sign_on):
    with sign_on() as (client, provider):
        assert is_inbox(client.get("steward"))
        client.get(client.base_url.join("/oauth2/sign_out"))
        provider.email = "eve@example.org"
        refused = client.get("steward", headers={"X-Forwarded-User": STEWARD, "X-Auth-Request-Email": STEWARD})
        assert (refused.status_code, provider.email in refused.text) == (403, True)


@pytest.mark.parametrize("link", ["rounds/3?task=0a1b&rd=/other&x=a%26b", "x%0D%0AX-Added:%201"])
def test_sign_on_returns_to_the_link_which_adds_no_header(sign_on, link):
    with sign_on() as (client, provider):
        response = client.get(link)
    assert not any("x-added" in step.headers for step in (*response.history, response))
    assert (response.url.raw_path.decode(), provider.sign_ons) == (f"/bflnode/{link}", 1)


def test_two_tabs_can_sign_on_at_the_same_time(sign_on):
    with sign_on() as (client, _):
        tabs = [client.get("steward", follow_redirects=False) for _ in range(2)]
        assert all(is_inbox(client.get(tab.headers["location"])) for tab in tabs)


def test_form_without_a_session_says_that_nothing_was_changed(sign_on):
    with sign_on() as (client, _):
        response = client.post("steward/tasks/1", data={"action": "approve"})
    assert (response.status_code, "nothing was changed" in response.text) == (401, True)


@pytest.mark.parametrize(("groups", "cookies"), [(0, 1), (105, 4)])
def test_small_and_large_sessions_are_refreshed(sign_on, groups, cookies):
    with sign_on("--cookie-refresh=1s") as (client, provider):
        provider.groups = groups
        assert is_inbox(client.get("steward"))
        first = dict(client.cookies)
        assert len(first) == cookies

        def is_refreshed():
            assert is_inbox(client.get("steward"))
            return all(client.cookies[name] != value for name, value in first.items())

        eventually("each cookie is replaced", is_refreshed)
        assert (is_inbox(client.get("steward")), provider.sign_ons) == (True, 1)
