"""The installed wheel runs a network and serves its dashboard, without the checkout, extras or test tools.

The fixture `installed_wheel` gives other tests the same installation.
"""

import json
import re
from pathlib import Path

import httpx
import pytest

from bflnode.node.dashboard.public_pages import Pages
from tests.e2e.network import Network
from tests.installation import PACKAGES, PYPROJECT
from tests.node.nodes import bearer
from tests.waiting import DEADLINE_S

LOCATE = """
import importlib.util, json, sys
print(json.dumps([getattr(importlib.util.find_spec(name), "origin", None) for name in sys.argv[1:]]))
"""


@pytest.fixture(scope="module")
def network(installed_wheel, tmp_path_factory):
    """Three nodes that have finished one learning round."""
    folder = tmp_path_factory.mktemp("whl") / "net"
    installed_wheel.run("bflnode", "testnet", "init", "-o", folder, "-v", 3, "--rounds", 1, "--no-control")
    try:
        installed_wheel.run("bflnode", "testnet", "up", folder)
        Network(folder).wait_until_done(rounds=1)
        yield Network(folder)
    finally:
        installed_wheel.run("bflnode", "testnet", "down", folder)


@pytest.fixture(scope="module")
def http(network):
    url, headers = network.status("node0")["rpc"], bearer(network.testnet.home("node0"))
    with httpx.Client(base_url=url, headers=headers, timeout=DEADLINE_S, trust_env=False) as client:
        yield client


def test_every_package_is_imported_from_the_installation(installed_wheel):
    names = ["bflnode", *(f"bflnode.{name}" for name in PACKAGES)]
    origins = json.loads(installed_wheel.run("python", "-c", LOCATE, *names).stdout)

    site = installed_wheel.site_packages.resolve()
    assert [Path(origin).resolve() for origin in origins] == [
        site / name.replace(".", "/") / "__init__.py" for name in names
    ]


def test_the_checkout_extras_and_test_tools_cannot_be_imported(installed_wheel):
    names = [*PACKAGES, "pytest", "matplotlib", "pydicom", "onnx"]

    assert json.loads(installed_wheel.run("python", "-c", LOCATE, *names).stdout) == [None] * len(names)
    assert "__editable__" not in installed_wheel.run("python", "-c", "import sys; print(sys.meta_path)").stdout


def test_a_usage_error_is_one_line(installed_wheel):
    (line,) = installed_wheel.run("bflnode", "status", "--unknown", exit_code=2).stderr.splitlines()

    assert line.endswith("See `bflnode status --help`.")


def test_the_nodes_run_from_the_installation(installed_wheel, network):
    programs = [Path(f"/proc/{pid}/cmdline").read_text().split("\0")[0] for pid in network.pids().values()]
    status = installed_wheel.run("bflnode", "status", "--home", network.directory / "node0", "--json").stdout

    assert programs == [str(installed_wheel.python)] * 3
    assert json.loads(status)["version"] == PYPROJECT["project"]["version"]


def test_every_dashboard_route_is_served(http, network):
    status = network.status("node0")
    blocks = (http.get(f"/blocks/{height}").raise_for_status().text for height in range(1, status["height"] + 1))
    transaction = next(link for page in blocks for link in re.findall(r'href="\.\./tx/(\w+)"', page))
    values = {"number": 1, "task": 0, "account": status["account"], "block": 1, "transaction": transaction}
    paths = [route.format(name="absent.csv", **values) for route in Pages(call=None).routes()]

    expected = dict.fromkeys(paths, 200) | {"/tasks/0/files/absent.csv": 404}  # only an analysis has files
    assert {path: http.get(path, follow_redirects=True).status_code for path in paths} == expected


def test_an_unknown_record_gets_the_error_page(http):
    response = http.get("/blocks/999999")

    assert response.status_code == 404
    assert "<h1" in response.text


@pytest.mark.parametrize("path", ["/model", "/metrics", "/livez"])
def test_the_model_and_monitoring_endpoints_are_served(http, path):
    assert http.get(path).status_code == 200
