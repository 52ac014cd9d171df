"""The pages of a node: each answers, leads to the others, and shows nothing that isn't for everybody."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from html import unescape
from pathlib import Path
from typing import Any
from urllib.parse import urljoin

import pytest
from starlette.applications import Starlette
from starlette.routing import Route
from starlette.testclient import TestClient

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import Hash
from bflnode.node.config.home import Home
from bflnode.node.dashboard.chart import chart
from bflnode.node.dashboard.formatting import ranked, tokens
from bflnode.node.dashboard.public_pages import Pages
from bflnode.node.journal import Journal
from bflnode.node.queries.reader import open_reader
from bflnode.node.reports.comparison_text import gain_text
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, ordered
from tests.consensus.harness import learned, opened
from tests.node.stored_homes import home_of, learning_home

HOSTILE = "<script>alert('1')</script>"
FINDING = {
    "cause": "x",
    "whose": "this machine",
    "text": f"{HOSTILE}: /home/anna o/x/my set.npz is slow",
    "remedy": "wait",
    "goes_on": "",
}


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Home:
    return learning_home(tmp_path_factory.mktemp("pages") / "home")


@pytest.fixture(scope="module")
def browser(home: Home) -> Iterator[TestClient]:
    """Asks the pages of a home in which two learning rounds were settled, and whose task has a hostile name."""

    with visitor(home) as client:
        yield client


@contextmanager
def visitor(home: Home, health: dict[str, Any] | None = None) -> Iterator[TestClient]:
    """Asks the pages of a home, where each name is a hostile one but that of its own account, alice."""

    def renamed(answer: Any) -> Any:
        if isinstance(answer, dict):
            return {key: HOSTILE if key in ("name", "task_name") else renamed(one) for key, one in answer.items()}
        return [renamed(one) for one in answer] if isinstance(answer, list) else answer

    with open_reader(home) as reader:

        async def ask(method: str, params: dict[str, Any]) -> Any:
            if method == "health":
                return health or {"ready": False, "findings": [FINDING]}
            return renamed(reader.call(method, **params))

        names = {"alice": account_text(home.load_account())}
        routes = [Route(path, page) for path, page in Pages(ask, lambda: names).routes().items()]
        with TestClient(Starlette(routes=routes), base_url="http://127.0.0.1") as client:
            yield client


def test_every_page_that_a_page_leads_to_answers_and_is_for_everybody(browser: TestClient, home: Home) -> None:
    waiting, seen = ["/"], set[str]()
    while waiting:
        address = waiting.pop()
        kind = re.sub(r"[0-9a-f]{6,}|\d+", "N", address)
        if kind in seen:
            continue
        seen.add(kind)
        answer = browser.get(address)
        assert answer.status_code == 200, address
        assert "default-src 'none'" in answer.headers["content-security-policy"]
        if answer.headers["content-type"].startswith("text/html"):
            assert HOSTILE not in answer.text
            assert str(home.root) not in answer.text
            found = re.findall(r'(?:href|src)="([^"]+)"', answer.text)
            behind_proxy = [urljoin(f"/node{address}", unescape(link)) for link in found if link != "data:,"]
            assert all(link.startswith("/node/") for link in behind_proxy)
            waiting += [link.removeprefix("/node") for link in behind_proxy if not link.startswith("/node/model")]
    assert {"/", "/me", "/rounds/N?task=N", "/tasks/N", "/members", "/accounts/N", "/blocks/N", "/tx/N"} <= seen


def test_pages_show_what_the_models_of_each_client_have_told(tmp_path: Path) -> None:
    harness = ordered(replace(TERMS, epsilon_milli=2000))
    harness.play_round()
    with visitor(home_of(tmp_path / "home", harness, REQUESTER)) as browser:
        for address in "/tasks/order", "/rounds/1":
            assert browser.get(address).text.count(">1.39</td>") == 3
        told = "epsilon 1.39 spent at delta 1e-05, 2 including reserved budget"
        assert told in browser.get(f"/accounts/{harness.account(0).hex()}").text


@pytest.mark.parametrize(
    "address", ["/rounds/99", "/blocks/99999", "/tx/zz", "/accounts/zz", "/tasks/none", "/search?q=zz"]
)
def test_what_is_not_there_is_said(browser: TestClient, address: str) -> None:
    answer = browser.get(address)

    assert answer.status_code == 404
    assert "<h1>Not found</h1>" in answer.text


def test_a_search_leads_to_a_record_by_number_and_by_the_first_digits_of_an_id(browser: TestClient) -> None:
    account = browser.get("/search", params={"q": "2"}, follow_redirects=False)
    assert account.headers["location"] == "./blocks/2"

    whole = re.search(r'href="(\./accounts/([0-9a-f]+))"', browser.get("/me").text)
    assert whole is not None
    found = browser.get("/search", params={"q": whole[2][:8]}, follow_redirects=False)
    assert found.headers["location"] == whole[1]


def test_the_redirect_for_a_trailing_slash_is_relative(browser: TestClient) -> None:
    assert browser.get("/rounds/1/?task=0", follow_redirects=False).headers["location"] == "../1?task=0"


def entry(number: int, post: float | None, alone: float | None, samples: int = 0) -> dict[str, Any]:
    measured = {"accuracy": post, "loss": 0.5, "samples": samples, "class_accuracies": [1.0], "auc": 1, "baseline": 0.5}
    return {
        "number": number,
        "post_accuracy": post,
        "control_accuracy": alone,
        "post": measured if samples else None,
    }


def test_the_list_of_tasks_says_what_pay_goes_by(browser: TestClient) -> None:
    text = browser.get("/tasks").text

    assert ">cluster size</td>" in text
    assert "None" not in text


def order(name: str, status: str, client_reward: int, obstacle: str = "") -> dict[str, Any]:
    return {"name": name, "status": status, "client_reward": client_reward, "obstacle": obstacle}


def test_the_task_that_pays_best_is_one_that_this_node_can_learn() -> None:
    over, few, other = order("over", "done", 9), order("few", "running", 5), order("other", "running", 7, "no data")
    cheap = order("cheap", "registration", 1)

    assert ranked([over, other, cheap, few]) == {"tasks": [few, cheap, other, over], "best": few}
    assert ranked([over, other])["best"] is None
    assert ranked([])["best"] is None
    assert ranked([newer := order("newer", "done", 1), over])["tasks"] == [newer, over]


def test_the_overview_shows_the_latest_warning_of_each_cause_and_folds_the_others(tmp_path: Path) -> None:
    causes = ["screened", "clock", "screened", "screened"]
    warnings = [FINDING | {"cause": cause, "text": f"Number {number}"} for number, cause in enumerate(causes)]
    health = {"ready": True, "findings": [], "warnings": warnings}
    with visitor(home_of(tmp_path / "home", opened()), health) as client:
        text = client.get("/").text

    assert re.findall(r"Number (\d)", text) == ["3", "2", "0", "1"]
    assert re.findall(r"Number (\d)", re.sub(r"<details>.*?</details>", "", text)) == ["3", "1"]


def test_a_client_that_was_off_the_list_is_in_the_rounds_table_of_every_node(tmp_path: Path) -> None:
    harness = opened(actors=4, rounds=6, clients_start=3, clients_min=3)
    for _ in range(4):
        harness.play_round(range(3))
    with visitor(home_of(tmp_path / "home", harness)) as client:
        text = client.get("/rounds/4").text

    assert f'/accounts/{account_text(harness.account(3))}"' in text
    assert "The client was not registered when the round opened" in text


def test_an_unregistered_client_of_a_private_task_has_a_cell_in_every_column(tmp_path: Path) -> None:
    harness = ordered(replace(TERMS, epsilon_milli=2000))
    harness.block(harness.register(REQUESTER, task=harness.task_id))
    with visitor(home_of(tmp_path / "home", harness)) as client:
        rows = re.findall(r"<tr.*?</tr>", client.get("/rounds/1?task=order").text, re.DOTALL)

    assert [len(re.findall("<t[dh]", row)) for row in rows] == [9] * 5


def test_a_node_without_a_baseline_is_not_told_that_it_never_trained(tmp_path: Path) -> None:
    harness = learned(rounds=3)
    home = home_of(tmp_path / "home", harness)
    Journal(home.rounds).update(Slot(harness.task_id, 1, 0), post_accuracy=0.9)
    with visitor(home) as client:
        assert "<h1>No local-only baseline to compare with</h1>" in client.get("/me").text


def test_the_latest_block_has_no_link_to_a_next_one(browser: TestClient) -> None:
    assert "Next block" in browser.get("/blocks/1").text
    assert "Next block" not in browser.get("/blocks/latest").text


def test_what_was_measured_in_other_tasks_is_not_mixed_in(tmp_path: Path) -> None:
    harness = learned(rounds=3)
    home = home_of(tmp_path / "home", harness)
    journal = Journal(home.rounds)
    for task, number in ((harness.task_id, 1), (harness.task_id, 2), (Hash(b"\xff" * 32), 8)):
        journal.update(Slot(task, number, 0), post_accuracy=0.9, control_accuracy=number / 10)
    with visitor(home) as client:
        text = client.get("/me").text

    assert "accuracy 90.0 %, the local-only model 20.0 %" in text
    assert "round 1, local-only baseline: 10.0%" in text
    assert "round 8" not in text


def test_accounts_have_their_names_and_files_no_folders(browser: TestClient) -> None:
    assert "alice" in browser.get("/rounds/1").text
    found = browser.get("/search", params={"q": "alice"}, follow_redirects=False)
    assert found.headers["location"].startswith("./accounts/")
    assert "my set.npz is slow" in browser.get("/").text


def test_without_a_verdict_a_page_names_the_round_of_its_figures() -> None:
    assert gain_text([entry(1, None, None)]) == ""
    assert gain_text([entry(2, 0.9, 0.8), entry(3, 0.95, None)]) == "After round 2: accuracy 90.0 %, local-only 80.0 %."


def test_accuracies_are_drawn_with_lines_that_fit_them() -> None:
    assert chart([entry(1, 0.5, 0.5)]) is None

    found = chart([entry(1, 0.25, 0.5), entry(2, 0.75, None)])
    assert found is not None
    assert [len(line.points) for line in found.lines] == [2, 1]
    assert [tick.text for tick in found.ticks] == ["20%", "40%", "60%", "80%"]


def test_tokens_are_shown_without_idle_decimals() -> None:
    assert [tokens(amount) for amount in (None, 0, 2_500_000, 1_240_000_000)] == ["-", "0", "2.5", "1240"]
