"""The steps that await each member."""

from dataclasses import replace

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import Action, ActionKind
from bflnode.consensus.codec.keys import account_text
from bflnode.node.api.wait_types import wait_texts
from bflnode.node.chain.decision_file import DecisionFile
from bflnode.node.config.home import Home
from bflnode.node.duties.waiting import RoundWait, UpdateTransfer
from bflnode.node.membership.decisions.pending import store_decision
from bflnode.node.queries import peers
from bflnode.node.queries.reader import connect
from bflnode.node.queries.rounds import wait_json
from bflnode.node.queries.tasks import Roster
from bflnode.node.rpc.public import _PublicQueries
from bflnode.node.runtime.health.last_seen import Sighting, store_sightings
from bflnode.node.support.clock import now_ms
from tests.consensus.deciding import RETIRE, decision, grant, member, new_actor
from tests.consensus.economy.contract_harness import accept, network, ordered, publish

from .test_attendance import named_home


def pending(table):
    """Each named member's kinds of step, without the genesis task, which awaits everybody."""
    return {
        line["name"]: [step["kind"] for step in line["pending"] if step["text"] != "join or decline task task"]
        for line in table["members"]
        if line["name"]
    }


def test_a_stopped_node_lists_arrivals_unsigned_decisions_and_unanswered_tasks(tmp_path, monkeypatch):
    monkeypatch.setattr("bflnode.node.queries.tasks.ARRIVAL_MS", now_ms())
    harness = network()
    harness.registers = False
    harness.block(decision(harness, RETIRE))
    newcomer = new_actor(harness)
    offer = Action(ActionKind.OFFER_STAKE, harness.account(newcomer), member(harness, newcomer, 10).amount)
    harness.block(decision(harness, member(harness, newcomer), offer))
    publish(harness)
    accept(harness)
    harness.block(harness.register(0, task=harness.task_id))
    draft = DecisionFile(harness.genesis.chain_id, decision(harness, grant(harness, 0, 1), by=(0, 1)).body)

    with connect(named_home(tmp_path, harness)) as reader:
        store_decision(Home(tmp_path), reader.decisions(), draft)
        table = reader.members()
        without_home = peers.stored_members(_PublicQueries(reader._queries))

    public = {"north": [], "east": ["task"], "south": ["task"], "west": ["task"], "site4": ["arrival", "task"]}
    assert pending(table) == public | {"south": ["decision", "task"], "west": ["decision", "task"]}
    assert pending(without_home) == public


def test_a_round_awaits_the_uploading_site_and_not_the_validators():
    harness = ordered()
    site = harness.account(1)
    update = UpdateTransfer(site, 8 * 2**20, 2 * 2**20, 500_000, 13)
    wait = wait_json(harness.tree, RoundWait(harness.slot, Phase.AVAILABLE, (harness.account(0),), (update,), 0))

    assert wait_texts(wait, {account_text(site): "south"}.get) == [
        "Round 1 of task 1 (order): this node waits for the update of south",
        "Update of south: 2.0 MiB of 8.0 MiB, 4.00 Mbit/s, 13.0 s left",
    ]


def test_an_unsigned_request_awaits_only_the_member_that_has_it(tmp_path):
    harness = network()
    harness.block(decision(harness, RETIRE))
    body = decision(harness, member(harness, new_actor(harness))).body
    draft = DecisionFile(harness.genesis.chain_id, replace(body, approvals=()))
    with connect(named_home(tmp_path, harness)) as reader:
        store_decision(Home(tmp_path), reader.decisions(), draft)
        assert pending(reader.members()) == {"north": ["decision"], "east": [], "south": [], "west": []}


def test_tasks_expect_a_site_that_was_admitted_long_ago_only_if_its_node_is_online(tmp_path):
    harness = network()
    harness.block(decision(harness, RETIRE))
    admission = member(harness, newcomer := new_actor(harness))
    offer = Action(ActionKind.OFFER_STAKE, admission.account, member(harness, newcomer, 10).amount)
    harness.block(decision(harness, admission, offer))
    home = Home(named_home(tmp_path, harness))

    assert admission.account not in Roster.of(harness.tree, harness.genesis, home).sites()
    store_sightings(home, {account_text(admission.account): Sighting(now_ms())})
    assert admission.account in Roster.of(harness.tree, harness.genesis, home).sites()


def test_a_validator_that_has_just_returned_is_not_called_missing(monkeypatch):
    harness = network()
    names = {harness.account(actor): f"site{actor}" for actor in range(4)}
    monkeypatch.setattr(peers, "validators_away", lambda _: [harness.account(0)])
    for online, words in ((set(names), "online but not signing yet"), (set(names) - {harness.account(0)}, "missing")):
        topology = peers.Topology({account: frozenset(online - {account}) for account in online})
        outage = peers._live_outage(
            topology, harness.tree, lambda ids, _: " ".join(map(names.get, ids)), has_gaps=False
        )
        assert outage["text"].startswith(f"With site0 {words}, the chain halts")
