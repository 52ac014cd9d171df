"""Consent and proofs name exactly the information about sites that real chains of the releases hold."""

from collections import defaultdict
from functools import cache

import pytest

from bflnode.client import connect
from bflnode.consensus.chain.selection_terms import Report
from bflnode.consensus.chain.task import Aggregation, Participant, Revealed
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.state_proof import prove
from bflnode.consensus.state.tables import ACCOUNTS, SETTLED, all_tasks
from bflnode.node.chain.stored import open_store
from bflnode.node.config.home import Home
from bflnode.node.privacy.disclosure.proof_contents import TABLES, items_in, records_within
from tests.node.command_line import read, run

from .archives import unpack

HOMES = {"4/studies": "north", "4/valued": "node0", "5/consortium": "north", "6/invited": "north", "7/skewed": "north"}

ALWAYS = {"participation", "pay", "hashes"}
UPDATES = {"sample-counts", "classes", "similarities"}
SCREENED = {*UPDATES, "norms", "sketches", "label-reports"}

SMALL = "this model is so small that a sketch is in effect the site's update"

TASKS = [
    ("4/studies", "newton", {"sample-counts"}),
    ("4/studies", "odds", set()),
    ("4/studies", "masked", {"sample-counts"}),
    ("4/studies", "recipe", {"sample-counts", "similarities"}),
    ("4/valued", "npz", {*UPDATES, "class-counts", "contributions"}),
    ("5/consortium", "plan", set()),
    ("5/consortium", "counts", set()),
    ("5/consortium", "forest", {"sample-counts"}),
    ("5/consortium", "means", {"sample-counts"}),
    ("5/consortium", "adam", {*UPDATES, "class-counts", "site-metrics", "pooled-metrics"}),
    ("5/consortium", "yogi", {"sample-counts", "pooled-metrics"}),
    ("6/invited", "builtin", {*UPDATES, "class-counts", "norms"}),
    ("7/skewed", "builtin", SCREENED),
    ("7/skewed", "small", SCREENED),
    ("7/skewed", "compressed", SCREENED),
]
"""Tasks of each kind, with their items besides `ALWAYS`."""


@pytest.fixture(scope="module")
def home_of(tmp_path_factory):
    return cache(lambda archive: unpack(archive, tmp_path_factory.mktemp("frozen")) / HOMES[archive])


def names(disclosure):
    return {item["name"] for item in disclosure["items"]}


@cache
def stored_records(home):
    """All transactions and state entries of a chain, with the records within them, by the name of their task."""
    with open_store(Home(home)) as store:
        history, bodies = store.history(store.load_state()), defaultdict(list)
        for block in store.blocks(1, store.tip().height + 1):
            for body in (transaction.body for transaction in block.transactions):
                bodies[getattr(getattr(body, "slot", body), "task", None)].append(body)
        found = {}
        for task in all_tasks(history):
            entries = (entry for table in TABLES for _, entry in table.scan(history, task.id))
            found[task.specification.name] = list(records_within((*bodies[task.id], *entries)))
        return found


def placeholders(records):
    """The items whose fields are set, but with values that say nothing about any site."""
    sites = [one for one in records if isinstance(one, Participant)]
    reports = [Report.from_bytes(one.report) for one in records if isinstance(one, Revealed) and one.report]
    aggregations = [one for one in records if isinstance(one, Aggregation)]
    is_empty = {
        "sample-counts": all(site.samples == len(site.histogram) for site in sites),
        "classes": all(min(site.histogram) >= max(1, max(site.histogram) - 1) for site in sites),
        "class-counts": all(max(site.histogram) - min(filter(None, site.histogram)) <= 1 for site in sites),
        "similarities": not any(one.triangle or any(one.labels) for one in aggregations),
        "site-metrics": all(abs(report.samples) > 2**64 for report in reports),  # masked
    }
    return {name for name, is_placeholder in is_empty.items() if is_placeholder}


@pytest.mark.parametrize(("archive", "task", "expected"), TASKS)
def test_task_show_names_exactly_what_the_chain_stores(archive, task, expected, home_of):
    records = stored_records(home_of(archive))[task]
    stored = {item.name for item in items_in(records)}

    shown = names(read("task", "show", task, "--home", home_of(archive))["on_chain"])

    assert shown == ALWAYS | expected
    assert shown <= stored
    assert stored - shown <= placeholders(records)


def test_consent_and_the_result_warn_that_a_small_model_s_sketch_is_its_update(home_of, tmp_path):
    home = ("--home", home_of("7/skewed"))

    consent = run("task", "show", "small", *home).stdout
    result = run("task", "result", "small", "-o", tmp_path / "model", *home, "--json").stderr

    assert ("on the chain for good: " in consent, "a sketch of each update" in consent) == (True, True)
    assert ("Anybody who gets the proof can read: " in result, "a sketch of each update" in result) == (True, True)
    assert (SMALL in consent, SMALL in result) == (True, True)


@pytest.mark.parametrize(
    ("archive", "task", "expected"),
    [
        ("7/skewed", "small", SCREENED),
        ("6/invited", "builtin", {*UPDATES, "norms"}),
        ("4/valued", "npz", UPDATES),
        ("5/consortium", "adam", {*UPDATES, "site-metrics", "pooled-metrics"}),
        ("5/consortium", "forest", {"sample-counts"}),
        ("5/consortium", "plan", {"analysis-result"}),
        ("4/studies", "odds", {"analysis-result"}),
    ],
)
def test_a_result_s_proof_holds_what_the_task_announces(archive, task, expected, home_of, tmp_path):
    home = ("--home", home_of(archive))

    held = read("task", "result", task, "-o", tmp_path / "result", *home)["in_proof"]

    assert names(held) == ALWAYS | expected
    assert held == read("task", "show", task, *home)["in_proof"]
    assert bool(held["warning"]) == ("sketches" in expected)


def test_other_proofs_say_what_they_hold(home_of, tmp_path):
    home = home_of("7/skewed")
    options = ("-o", tmp_path / "proof", "--force", "--home", home)
    aggregate = next(one for one in stored_records(home)["small"] if isinstance(one, Aggregation)).transaction.hex()

    first_round = read("proof", "model", "--task", "small", "--round", 1, *options)["in_proof"]
    transaction = run("proof", "tx", aggregate, *options).stderr
    balance = run("proof", "balance", *options).stderr
    with connect(home) as node:
        from_api = node.proof(kind="tx", reference=aggregate)["in_proof"]

    assert names(first_round) == ALWAYS | SCREENED - {"label-reports"}
    assert names(from_api) == {"hashes", "similarities", "norms", "sketches"}
    assert "if the task began under edition 7 and its model has fewer than 512 weights, a sketch" in transaction
    assert balance == ""


def test_the_proof_of_an_absent_account_names_the_round_that_lies_next_to_it(home_of, tmp_path):
    home = home_of("7/skewed")
    with open_store(Home(home)) as store:
        state = store.load_state()
    accounts = (AccountId(number.to_bytes(32, "big")) for number in range(1, 10_000))
    beside_round = next(
        account
        for account in accounts
        if any(entry.key.startswith(SETTLED.prefix) for entry in prove(state, ACCOUNTS.prefix + account).entries)
    )

    held = read("proof", "balance", account_text(beside_round), "-o", tmp_path / "proof", "--home", home)["in_proof"]

    assert {"sample-counts", "sketches"} <= names(held)
