"""A person with a browser at a real network: one node has few data, and another one was away for a while.

`make pictures` runs the tests with `first_page` in their names, and keeps what they see for the docs.
"""

import io
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from bflnode.client import connect
from bflnode.node.config.account_names import add_names, read_names
from bflnode.node.config.home import Home
from bflnode.node.dashboard.login_links import create_code, write_redirect
from tests.e2e.network import DEADLINE_S, Network, eventually, make_network, run_program
from tests.node.command_line import run
from tests.node.nodes import bearer

api = pytest.importorskip("playwright.sync_api", reason="playwright isn't installed")

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")

TRAINED, FEW, TESTED = 40, 12, 300
"""Samples of a node, of the one with few, and those that each is measured on."""

ROUNDS = 4
CHARTED_ROUNDS = 8
PAGES = ("/", "/me", "/rounds/3", "/tasks", "/tasks/0", "/members", "/blocks", "/accounts/node3")

COLOURS = 64
"""Of a picture for the docs: a page has few."""

PICTURE_WIDTH, MARGIN = 1024, 12
"""In pixels: the width of a picture for the docs, and the space below its last element."""

FAINT = """() => {
  const light = colour => {
    const [red, green, blue] = colour.match(/[\\d.]+/g).map(part => part / 255)
      .map(part => part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const words = [...document.querySelectorAll("header a, main :not(svg *), footer")]
    .filter(part => [...part.childNodes].some(node => node.nodeType === Node.TEXT_NODE && node.data.trim()));
  return words.filter(part => {
    const ink = light(getComputedStyle(part).color);
    const ground = light(getComputedStyle(part.matches(".button") ? part : document.body).backgroundColor);
    return (Math.max(ink, ground) + 0.05) / (Math.min(ink, ground) + 0.05) < 4.5;
  }).map(part => part.outerHTML);
}"""
"""Words that WCAG 2.1, 1.4.3, finds too faint on their ground."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    """Five nodes that have learned; node2 has few samples, and node3 was away in round 3."""
    folder = tmp_path_factory.mktemp("pages")
    write_digits(folder / "digits")
    options = ("--rounds", str(ROUNDS), "--epochs", "10", "--learning-rate", "0.01")
    made = make_network(folder / "net", "--sites", str(folder / "digits"), *options)
    made.up()
    eventually("round 1 is settled", lambda: settled(made) >= 1)
    made.kill("node3")  # it may be in the middle of round 2
    eventually("round 3 is settled", lambda: settled(made) >= 3)
    made.up("node3")
    made.wait_until_done(rounds=ROUNDS)
    yield made
    made.down()


def write_digits(folder: Path) -> None:
    """A file of handwritten digits for each node."""
    folder.mkdir()
    from sklearn.datasets import load_digits

    found = load_digits()
    order, taken = np.random.default_rng(1).permutation(len(found.target)), 0
    inputs = (found.images / 16).astype(np.float32)[:, None]
    for number in range(5):
        trained = order[taken : taken + (FEW if number == 2 else TRAINED)]
        taken += len(trained)
        tested = order[taken : taken + TESTED]
        taken += TESTED
        arrays = {"x_train": inputs[trained], "x_test": inputs[tested]}
        np.savez(folder / f"node{number}.npz", y_train=found.target[trained], y_test=found.target[tested], **arrays)


def settled(network: Network) -> int:
    status = network.status("node0")
    return 0 if status is None else int(status["settled_rounds"])


def address(network: Network, name: str = "node0") -> str:
    """Of a node's pages."""
    with network.client(name) as client:
        return str(client.call("status")["rpc"])


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    with api.sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=["--disable-gpu", "--disable-quic"], timeout=1000 * DEADLINE_S
        )
        yield browser
        browser.close()


@pytest.fixture(scope="module")
def tab(chromium: Any, network: Network) -> Any:
    """The tab of all tests that need no browser of another kind: each new one takes a second."""
    return chromium.new_page(base_url=address(network))


@pytest.fixture
def visit(chromium: Any, tab: Any, network: Network) -> Iterator[Callable[..., Any]]:
    """Opens node0's first page, or another node's; at the end no browser has complained."""
    complaints: list[str] = []

    def opened(name: str = "node0", width: int = 1280, height: int = 720, **options: Any) -> Any:
        page = chromium.new_page(**options) if options else tab
        page.set_default_timeout(1000 * DEADLINE_S)
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme="light")
        page.on("console", lambda message: complaints.append(message.text))
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.set_extra_http_headers(bearer(network.testnet.home(name)))
        page.goto(address(network, name))
        return page

    yield opened
    assert complaints == []


@pytest.fixture
def keep(pytestconfig: pytest.Config) -> Callable[[Any, Any, str], None]:
    """Saves a picture for the docs, from the top of a page to the end of one of its elements."""
    folder = pytestconfig.getoption("--pictures")

    def kept(page: Any, last: Any, name: str) -> None:
        box = last.bounding_box()
        area = {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": box["y"] + box["height"] + MARGIN}
        if folder is not None:
            picture = Image.open(io.BytesIO(page.screenshot(clip=area, full_page=True)))
            file = pytestconfig.invocation_params.dir / folder / f"{name}.png"
            picture.convert("RGB").quantize(COLOURS).save(file, optimize=True)

    return kept


@pytest.fixture
def guest(short_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Home]:
    """A running guest of the README's testnet."""
    monkeypatch.chdir(short_path)
    monkeypatch.setenv("HOME", str(short_path))
    monkeypatch.delenv("BFLNODE_HOME", raising=False)
    home = Home(short_path / "guest")
    try:
        run_program("testnet", "up")
        join = ("start", "--join", "testnet", "--background", "--home", home.root)
        # Not `run_program`: a background node that it forks cannot start its trainer.
        subprocess.run([sys.executable, "-P", "-m", "bflnode.node.cli", *join], timeout=DEADLINE_S, check=True)
        yield home
    finally:
        run("stop", "--home", home.root)
        run("testnet", "down")


def test_the_first_page_says_that_all_is_well(visit: Callable[..., Any], keep: Callable[..., None]) -> None:
    page = visit(width=PICTURE_WIDTH)

    assert page.locator("h1").inner_text() == "All health checks pass"
    keep(page, page.get_by_role("table").nth(1), "network")


def test_a_guests_first_page_compares_the_network_with_training_alone(
    chromium: Any, guest: Home, keep: Callable[..., None]
) -> None:
    with connect(guest.root) as node:
        url = node.status()["rpc"]
    size = {"width": PICTURE_WIDTH, "height": 720}
    page = chromium.new_page(viewport=size, extra_http_headers=bearer(guest), java_script_enabled=False)

    def is_complete() -> bool:
        """The baseline is trained in the background, and catches up with the task every few rounds."""
        page.goto(url)
        return page.locator("circle.alone").count() == page.locator("circle.network").count() >= CHARTED_ROUNDS

    eventually("the chart has the baseline for every round", is_complete, interval_s=0.5)
    assert page.locator("h1").inner_text() == "All health checks pass"
    assert page.locator(".tiles small").last.inner_text().startswith("better")
    keep(page, page.locator("figure").first, "dashboard")
    page.close()


def test_a_phones_first_screen_has_the_chain_the_members_the_gain_and_the_chart(visit: Callable[..., Any]) -> None:
    page = visit("node2", width=390, height=664)
    chart = page.locator("svg.plot").bounding_box()

    figures = ", ".join(page.locator(".tiles b").all_inner_texts())
    assert re.fullmatch(r"Idle, \d of \d, \+\d+\.\d ± \d+\.\d points", figures)
    assert chart["y"] + chart["height"] < 664
    assert page.locator("#banner").inner_text() == ""


def test_a_node_with_few_data_is_told_that_taking_part_is_worth_it(visit: Callable[..., Any]) -> None:
    page = visit("node2", width=960, height=900)
    page.get_by_role("link", name="This node").click()

    assert page.locator("h1").inner_text().startswith("Federated learning is better")


def test_a_round_says_why_a_node_got_nothing(visit: Callable[..., Any]) -> None:
    page = visit()
    page.get_by_role("link", name="3", exact=True).last.click()
    row = page.get_by_role("row").filter(has=page.get_by_role("link", name="node3", exact=True))

    assert re.search("The client sent no COMMIT before the phase closed", row.inner_text())
    row.get_by_role("link", name="0", exact=True).click()
    assert page.locator("#why").inner_text() == "Payout to node3: 0 tokens"


def test_who_looks_for_tasks_is_told_that_none_is_open(visit: Callable[..., Any]) -> None:
    page = visit()
    page.get_by_role("link", name="Tasks", exact=True).click()

    assert page.locator("h1").inner_text() == "No open task is available to this node"


def test_the_keyboard_is_enough(visit: Callable[..., Any]) -> None:
    page = visit()
    focused = "document.activeElement.textContent || document.activeElement.name"
    order = []
    for _ in range(6):
        page.keyboard.press("Tab")
        order.append(page.evaluate(focused))
        assert page.evaluate("getComputedStyle(document.activeElement).outlineStyle") == "solid"
    assert order == ["Network", "Tasks", "Members", "Blocks", "This node", "q"]

    page.keyboard.type("node3")
    page.keyboard.press("Enter")
    page.wait_for_url("**/accounts/*")
    assert page.locator("h1").inner_text() == "Account node3"


def test_words_stand_out_by_day_and_night_and_fit_a_telephone(visit: Callable[..., Any]) -> None:
    page = visit(width=360, height=640)
    for path in PAGES:
        page.goto(path)
        assert page.evaluate("document.scrollingElement.scrollWidth") == 360, path
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)
            assert page.evaluate(FAINT) == [], (path, scheme)


def test_without_a_script_a_page_is_complete_and_with_it_times_are_the_readers(visit: Callable[..., Any]) -> None:
    plain = visit(java_script_enabled=False)
    with_script = visit(timezone_id="Asia/Tokyo", locale="de-DE")

    assert plain.get_by_role("table").last.get_by_role("row").count() == ROUNDS + 1
    assert plain.locator("time").first.inner_text().endswith(" UTC")
    assert re.match(r"\d+\.\d+\.\d{4}, ", with_script.locator("time").first.inner_text())


def test_a_refresh_keeps_the_scroll_position_of_a_table(visit: Callable[..., Any]) -> None:
    page = visit(width=360, height=640)
    page.goto("/me")
    page.evaluate("document.querySelector('details').open = true")
    page.evaluate("document.styleSheets[0].insertRule('table { min-width: 800px }')")  # else it fits the screen
    table = "document.querySelector('details .wide')"
    page.evaluate(f"window.before = {table}; before.scrollLeft = 50; follow()")

    assert page.evaluate(f"[before.isConnected, {table}.scrollLeft]") == [False, 50]


def test_a_name_is_text_whatever_is_in_it(visit: Callable[..., Any], network: Network) -> None:
    home, hostile = network.testnet.home("node0"), "<img src=x onerror=alert(1)>"
    add_names(home, {hostile: read_names(home.names_file)["node4"]})
    page = visit()
    page.goto("/validators")

    assert page.get_by_role("link", name=hostile, exact=True).count() == 1
    assert page.locator("img").count() == 0


def test_a_login_link_opens_from_its_private_file(chromium: Any, network: Network) -> None:
    home, page = network.testnet.home("node0"), chromium.new_page()
    page.goto(address(network))
    assert page.locator("h1").inner_text() == "Log in to node0"

    page.goto(write_redirect(home, f"{address(network)}/login?code={create_code(home)}").as_uri())
    page.get_by_role("button", name="Log out").wait_for()
    page.wait_for_load_state()

    # A bookmark lacks the session's folder.
    page.goto(f"{address(network)}/members")
    page.wait_for_url("**/session-*/members")
    page.get_by_role("button", name="Log out").click()
    page.wait_for_function("localStorage.length == 0 && location.pathname == '/login'")
    assert page.locator("h1").inner_text() == "Log in to node0"
    page.close()


def test_a_halt_is_shown_while_the_focus_is_inside_the_page(visit: Callable[..., Any], network: Network) -> None:
    page = visit()
    page.get_by_role("heading", name="All health checks pass").wait_for()
    page.locator("main a").first.focus()
    for name in ("node3", "node4"):
        network.down(name)
    try:
        page.locator("h1.bad").wait_for()
        assert page.evaluate("document.activeElement.textContent") == "Chain"
    finally:
        network.up()


def test_a_page_says_that_its_node_is_away_and_goes_on_when_it_is_back(tab: Any, network: Network) -> None:
    tab.set_extra_http_headers(bearer(network.testnet.home("node1")))
    tab.goto(address(network, "node1"))
    network.down("node1")
    tab.get_by_text("The node is not responding").wait_for()
    assert tab.locator("h1").inner_text() != "All health checks pass"

    network.up("node1")
    tab.get_by_text("The node is not responding").wait_for(state="detached")
    assert "bflnode" in tab.locator("footer").inner_text()
