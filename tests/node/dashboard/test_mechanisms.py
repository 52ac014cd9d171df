"""A task's pictures and an account's transactions agree with the chain."""

import re
from decimal import Decimal

import pytest

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import account_text
from bflnode.node.journal import Journal
from bflnode.node.queries import rounds, transactions
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.formatting import size_text
from tests.consensus.economy.contract_harness import TERMS, ordered
from tests.consensus.harness import opened
from tests.consensus.rounds.screening.test_verdicts import FAULTY, FOUR, play
from tests.node.stored_homes import home_of

from .test_public_pages import visitor


@pytest.fixture(scope="module")
def harness():
    """Four settled rounds. Site 0 is rejected three times and expelled, and then gets a transfer."""
    harness = ordered(TERMS, FOUR, rounds=6)
    for norms in (FAULTY, FAULTY, FAULTY, FAULTY[1:]):
        play(harness, norms)
    harness.block(harness.transfer(1, harness.account(0), 2_500_000))
    return harness


@pytest.fixture(scope="module")
def home(harness, tmp_path_factory):
    return home_of(tmp_path_factory.mktemp("mechanisms") / "home", harness)


def test_the_timeline_agrees_with_each_rounds_clusters_and_payouts(home, monkeypatch):
    monkeypatch.setattr(rounds, "TIMELINE_ROUNDS", 3)
    with open_reader(home) as reader:
        timeline = reader.timeline("order")
        assert timeline["rounds"] == [2, 3, 4]
        assert [reader.timeline("order", before)["rounds"] for before in (2, -1, 2**70)] == [[1], [], [2, 3, 4]]
        assert sum(one["pay"] for one in timeline["members"]) == sum(reader.rewards(n)["paid"] for n in (2, 3, 4))
        for column, number in enumerate(timeline["rounds"]):
            found = reader.clusters(number)
            labels = dict(zip(found["clients"], found["labels"], strict=True))
            for member in timeline["members"]:
                account, cell = member["account"], member["cells"][column]
                assert cell["cluster"] == labels.get(account)
                assert cell["is_centroid"] == (account in [one["centroid"] for one in found["clusters"]])
                assert cell["is_aggregator"] == (account == found["aggregator"])


@pytest.mark.parametrize("limit", ["PAGE_SIZE", "SEARCHED_BLOCKS"])
def test_an_accounts_pages_have_each_of_its_transactions_once(home, harness, monkeypatch, limit):
    monkeypatch.setattr(transactions, limit, 4)
    with open_reader(home) as reader:
        account = account_text(harness.account(0))
        every = [one for height in range(1, harness.height + 1) for one in reader.block(height)["transactions"]]
        pages = [reader.account_transactions(account)]
        while pages[-1]["before"]:
            pages.append(reader.account_transactions(account, pages[-1]["before"]))
        assert reader.account_transactions(account, -5) == {"transactions": [], "other_changes": [], "before": None}
    expected = [one["id"] for one in every if one["sender"] == account or one is every[-1]]
    assert len(pages) > 2
    assert [one["id"] for page in pages for one in page["transactions"]] == expected[::-1]


def test_a_tasks_page_shows_its_own_metric_and_the_faulty_site(home, harness):
    Journal(home.rounds).update(Slot(harness.task_id, 1, 0), post_accuracy=0.9, control_accuracy=0.7)
    with visitor(home) as browser:
        page = browser.get("/tasks/order").text
        assert "the local-only model 70.0 %" in page
        assert "local-only" not in browser.get("/tasks/0").text
        assert browser.get("/tasks").text.count("accuracy 90.0 % (alone 70.0 %)") == 1
    assert re.findall(r'title="round (\d): update rejected as oversized', page) == ["1", "2", "3"]
    assert page.count(">expelled</span>") == 1
    assert "it does not propose blocks" in page


def test_a_transaction_is_found_by_its_printed_id_and_links_to_what_it_names(home, harness):
    with open_reader(home) as reader:
        blocks = [reader.block(height) for height in range(1, harness.height + 1)]
    ids = {one["kind"]: one["id"] for block in blocks for one in block["transactions"]}
    with visitor(home) as browser:
        pages = {kind: browser.get(f"/tx/{one}").text for kind, one in ids.items()}
        assert browser.get("/search", params={"q": ids["COMMIT"][:12]}).url.path == f"/tx/{ids['COMMIT']}"
    assert [kind for kind, page in pages.items() if "<h2>Content</h2>" not in page] == []
    content = {kind: page.split("<h2>Content</h2>")[1] for kind, page in pages.items()}
    assert f'/accounts/{account_text(harness.account(0))}">alice</a>' in content["TRANSFER"]
    assert "2.5 tokens" in content["TRANSFER"]
    assert f"/rounds/4?task={harness.task_id.hex()}" in content["REVEAL"]
    assert "/model?identifier=" in content["REVEAL"]


def test_a_block_shows_its_parent_size_and_the_validators_that_signed(home, harness):
    with open_reader(home) as reader:
        block, parent = reader.block(3), reader.block(2)
        store = reader._store
        validators = store.validator_set(store.header(3).validators_hash).validators
        signers = [account_text(validators[one.index].account) for one in store.commit(3).signatures]
    with visitor(home) as browser:
        page, listing = browser.get("/blocks/3").text, browser.get("/blocks?before=4").text
    assert f'/blocks/2">{parent["id"]}</a>' in page
    assert re.findall(r"/accounts/(\w+)", re.search("Signed by.*?(<br>|</dd>)", page, re.DOTALL)[0]) == signers != []
    size = size_text(block["size_bytes"])
    assert f"<dt>Size</dt><dd>{size}</dd>" in page
    assert re.search(f">{block['id'][:12]}<.*>{size}<", listing)


def test_an_accounts_first_table_adds_up_to_its_balance_over_its_pages(home, harness, monkeypatch):
    monkeypatch.setattr(transactions, "PAGE_SIZE", 2)
    account, queries, amounts = account_text(harness.account(1)), [""], []
    with visitor(home) as browser:
        for query in queries:
            page = browser.get(f"/accounts/{account}{query}").text
            amounts += re.findall(r"<tr><td>([+-][\d.]+)</td>", page.split("</table>")[0])
            queries += re.findall(r'href="(\?paid_before=\d+)', page)
    assert len(queries) > 1
    assert sum(map(Decimal, amounts)) == Decimal(re.search(r"Balance</dt><dd>([\d.]+)", page)[1])


def test_the_search_and_the_routes_take_ids_with_0x(home, harness):
    with open_reader(home) as reader:
        block = reader.block(3)
    records = {
        "blocks": block["id"],
        "tx": block["transactions"][0]["id"],
        "accounts": account_text(harness.account(1)),
        "tasks": harness.task_id.hex(),
    }
    with visitor(home) as browser:
        for kind, identifier in records.items():
            path = f"/{kind}/{3 if kind == 'blocks' else identifier}"
            for typed in (f"0x{identifier}", f"0x{identifier[:12]}"):
                assert browser.get("/search", params={"q": typed}).url.path == path
                assert browser.get(f"/{kind}/{typed}").text == browser.get(path).text


@pytest.mark.parametrize("task", ["order", "0"])
def test_a_tasks_links_to_its_sections_have_targets(home, task):
    with visitor(home) as browser:
        page = browser.get(f"/tasks/{task}").text
    anchors = re.findall(r'href="#(\w+)"', page)
    assert [one for one in anchors if f'id="{one}"' in page] == anchors != []


def test_a_search_for_a_hash_of_a_round_leads_to_that_round(home):
    with open_reader(home) as reader:
        view, clusters = reader.round(2, "order")["view"], reader.clusters(2, "order")["clusters"]
    hashes = view["clients"][1]["model"], view["clients"][1]["commitment"], clusters[0]["output"]
    with visitor(home) as browser:
        for wanted in (*(one[:12] for one in hashes), f"0x{hashes[0].upper()}"):
            found = browser.get("/search", params={"q": wanted}, follow_redirects=False)
            assert found.headers["location"] == f"./rounds/2?task={view['task']}"
        assert browser.get("/search", params={"q": view["aggregate"][:12]}).status_code == 200
        assert browser.get("/search", params={"q": "f" * 12}).status_code == 404


def test_a_client_is_called_expelled_only_in_the_rounds_after_its_expulsion(tmp_path):
    harness = ordered(TERMS, FOUR[:3], rounds=7)
    harness.block(harness.register(FOUR[3], task=harness.task_id))  # after round 1 has opened
    late = harness.account(FOUR[3])
    for _ in range(5):
        play(harness, [FAULTY[0] if client.account == late else FAULTY[1] for client in harness.round.clients])
    with visitor(home_of(tmp_path / "home", harness, FOUR[3])) as browser:
        first, last = (browser.get(f"/rounds/{number}?task=order").text for number in (1, 5))

    assert ("before the client joined this task" in first, "expelled" in first) == (True, False)
    assert ("The task had expelled this client." in last, "three consecutive" in last) == (True, False)


def test_an_ended_task_has_neither_the_chains_queue_nor_an_estimate_of_its_pay(tmp_path):
    harness = opened(rounds=1)
    with visitor(home_of(tmp_path / "running", harness)) as browser:
        assert "Packing queue" in browser.get("/tasks/0").text
        assert "see payouts" not in browser.get("/tasks").text
    harness.play_round()
    with visitor(home_of(tmp_path / "ended", harness)) as browser:
        assert "Packing queue" not in browser.get("/tasks/0").text
        assert "see payouts" in browser.get("/tasks").text
        assert "elects this task" not in browser.get("/").text
