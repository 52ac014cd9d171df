"""Three stewards go from a notification to an approved analysis and its result, in a real browser.

East reaches its node directly, and south through nginx with a path prefix; both use login links. North signs on with
oauth2-proxy, behind nginx too. The configurations are the documented ones.
"""

import json
import re
import zipfile
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from bflnode.node.config.settings import change_settings
from bflnode.node.privacy.actors import system_user
from tests.contrib.test_nginx import NGINX
from tests.e2e.network import DEADLINE_S, eventually, make_network, run_cli
from tests.e2e.sign_on import STEWARD, configure_node, needs_oauth2_proxy, nginx, oauth2_proxy, proxied, serving
from tests.e2e.test_pages import CHROMIUM
from tests.e2e.test_pages import chromium as chromium
from tests.node.privacy.sites import free_ports, patients

pytestmark = pytest.mark.skipif(CHROMIUM is None or NGINX is None, reason="Chromium or nginx is not installed")

NAME = "<b>pulse</b>"


@contextmanager
def site_services():
    """A webhook receiver; yields its port and the notifications."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            """Say nothing."""

    with serving(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        yield server.server_port, received


@pytest.fixture
def clinics(tmp_path):
    """The running network, and its nodes' notifications."""
    sites, dictionary = tmp_path / "clinics", tmp_path / "dictionary.toml"
    sites.mkdir()
    exports = [patients(sites, name) for name in ("east", "north", "south")]
    run_cli("data", "schema", str(exports[0]), "-o", str(dictionary))
    options = ("--set", f"schema={dictionary}", "--target", "ill", "--unit", "patient", "--rounds", "1")
    network = make_network(tmp_path / "net", "--sites", str(sites), *options)
    north, south, ports = network.testnet.home("north"), network.testnet.home("south"), free_ports(0, 3)
    with site_services() as (services, received):
        for home in network.testnet.homes:
            change_settings(home, {"notifications": {"webhook_url": f"http://127.0.0.1:{services}/hook"}})
        servers = configure_node(north, ports[0], ports[2]) + proxied(south, "bflnode.conf", ports[1])
        with oauth2_proxy(tmp_path, ports[0], ports[2]), nginx(tmp_path, servers):
            network.up()
            try:
                yield network, received
            finally:
                network.down()


@needs_oauth2_proxy
def test_stewards_go_from_a_notification_to_an_approved_task_and_its_result(clinics, chromium, tmp_path):
    network, received = clinics

    def cli(home, *words):
        return json.loads(run_cli(*map(str, words), "--home", str(network.directory / home), "--json"))

    def link(node, event):
        def found():
            urls = {(one["node"], one["event"], one["key"]): one["url"] for one in list(received)}
            return urls.get((node, event, task))

        return eventually(f"{node} notifies of {event}", found)

    (tmp_path / "task.toml").write_text(
        f'name = "{NAME}"\nreward = 0.1\nparticipants = 3\nschema = "dictionary.toml"\n'
        '[[analyses]]\nanalysis = "describe"\ncolumns = ["pulse"]\nsubset = "age > 50"\n'
    )
    network.wait_until_done(rounds=1)
    cli("east", "task", "publish", tmp_path / "task.toml", "--yes")
    task = cli("east", "task", "show", "1")["id"]
    page, complaints = chromium.new_page(ignore_https_errors=True), []
    page.set_default_timeout(1000 * DEADLINE_S)
    page.on("pageerror", lambda error: complaints.append(str(error)))

    for node in ("east", "south", "north"):
        url = link(node, "task-waiting")
        page.goto(url)
        if node != "north":
            assert page.locator("h1").inner_text() == f"Log in to {node}"
            page.goto(cli(node, "page", "--no-open")["login"])
        assert re.sub(r"/session-\w+", "", page.url) == url
        assert page.locator("h1").inner_text() == f"Task 1 ({NAME}) needs your decision"
        assert "age > 50: keeps" in page.locator("main").inner_text()
        page.get_by_label("I accept that exact sums").check()
        page.get_by_role("button", name="Approve task").click()
        assert page.get_by_role("status").inner_text().startswith("Approved for dataset shard")

    page.goto(link("north", "task-ended"))
    with page.expect_download() as download:
        page.get_by_role("link", name="Download tables and figures").click()
    with zipfile.ZipFile(download.value.path()) as archive:
        for path in cli("north", "task", "result", task, "--csv", tmp_path / "csv", "-o", tmp_path / "proof")["files"]:
            assert archive.read(path.rpartition("/")[2]) == (tmp_path / "csv" / path).read_bytes()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download proof").click()
    run_cli("proof", "check", str(download.value.path()), "--genesis", str(network.testnet.home("east").genesis_file))
    for node, actor in (("north", f"{STEWARD} (single sign-on)"), ("south", f"{system_user()} (dashboard)")):
        last = cli(node, "data", "report")["report"]["actions"][-1]
        assert (last["task"], last["actor"], last["consents"]) == (task, actor, ["exact"])

    page.goto(url := link("south", "task-waiting"))
    page.wait_for_url("**/bflnode/session-*/steward/tasks/*")
    session = page.url.partition("/steward/")[0]
    assert any(session.endswith(one["path"]) and "session-" in one["path"] for one in page.context.cookies(page.url))
    page.get_by_role("button", name="Log out").click()
    page.wait_for_function("localStorage.length == 0 && location.pathname == '/bflnode/login'")
    page.goto(url)
    assert (page.locator("h1").inner_text(), complaints) == ("Log in to south", [])

    # An open inbox signs on again when its session ends.
    page.goto(inbox := link("north", "task-waiting").partition("/tasks/")[0])
    with page.expect_event("load"):
        page.context.clear_cookies()
    assert (page.url, STEWARD in page.content()) == (inbox, True)
