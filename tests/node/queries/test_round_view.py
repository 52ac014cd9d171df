"""The view of a round: its check of the commitments, its election, and how `round`, `block` and the pages show it."""

import re
import shlex
from dataclasses import replace

import pytest

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.terms import Election
from bflnode.consensus.chain.transaction import Fault, TaskCancel
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.economy.scheduling import open_tasks
from bflnode.consensus.rounds.clustering.spectral import triangle_from_matrix
from bflnode.consensus.state.tables import SETTLED, settled_key
from bflnode.node.api.round_view import RoundView
from bflnode.node.chain.participation import task_notes
from bflnode.node.cli.chain.round_text import render_round
from bflnode.node.cli.console.members import Labels
from bflnode.node.config.account_names import add_names
from bflnode.node.journal import Journal
from bflnode.node.queries.chain_queries import ChainQueries, Sources
from bflnode.node.queries.rounds import round_view
from bflnode.node.queries.task_remarks import lone_cluster_sentence, lone_positions
from bflnode.node.queries.tasks import status_reason
from bflnode.node.runtime.health.round_log import RoundLog
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.chain_store import ChainStore
from tests.answer_types import faults
from tests.consensus.economy.contract_harness import (
    REQUESTER,
    TERMS,
    VALUED_TERMS,
    accept,
    ordered,
    publish,
    value_answers,
)
from tests.consensus.economy.test_repetition import REPEATING
from tests.consensus.harness import Harness, at_phase, blob, learned, opened, similarity
from tests.consensus.rounds import test_model_selection as selection
from tests.consensus.rounds import test_sums as sums
from tests.consensus.rounds.screening import test_label_check as labels
from tests.consensus.rounds.screening import test_verdicts as screening
from tests.node.command_line import complaint, read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.stored_homes import faulty_round, home_of
from tests.screens import one_screen

RACE = replace(TERMS, election=Election.RACE)


def named_home(folder, harness, actor=0):
    home = home_of(folder / "home", harness, actor)
    add_names(home, {f"node{index}": account_text(key.account) for index, key in enumerate(harness.keys)})
    return home


def shown(home, line):
    """The words of a command's output, which must fit one screen."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BFLNODE_HOME", str(home.root))
        return " ".join(one_screen(*shlex.split(line)).split())


def view_of(home, *arguments):
    return read("round", *arguments, "--home", home.root)["view"]


def from_snapshot(folder, harness):
    start = (harness.genesis, harness.header, harness.last_commit, harness.tree.entries())
    return ChainStore.create_from_snapshot(folder / "synced", *start)


@pytest.fixture(scope="module")
def queued(tmp_path_factory):
    """Four validators and a guest, whose home it is, after one round."""
    harness = opened(actors=5, queue=(2, 3))
    harness.labels = (0, 1, 0, 1, 0)
    harness.play_round()
    return harness, named_home(tmp_path_factory.mktemp("queued"), harness, actor=4)


@pytest.fixture(scope="module")
def raced(tmp_path_factory):
    """The third task of a requester. Actor 3 took no part in the first two, so it still has a newcomer's score."""
    harness = ordered(RACE, rounds=1)
    harness.play_round()
    publish(harness, RACE, name="second", rounds=1)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    publish(harness, RACE, name="third", rounds=1)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    places = harness.round.places
    harness.play_round()
    return harness, named_home(tmp_path_factory.mktemp("raced"), harness), places


def test_a_round_names_its_aggregator_the_own_model_and_the_pay(queued):
    harness, home = queued
    own = harness.settled(1).clients[4]
    text = shown(home, "round latest")

    assert "aggregator node2, in block 5," in text
    assert "elected first in the packing queue: node2, node3; then by stake: node" in text
    assert "signed 4 of 4 validators" in text
    assert "hashes 5 of 5 match" in text
    assert "to clusters of 3 and 2 by size^2" in text
    assert "this node * node4: its model is an input of block 5; paid 4.307692 tokens" in text
    assert "inputs 5 model hashes, derived from the reveals: the block lists none" in text
    assert f"node4 * {own.revealed.model.hex()[:12]} {own.committed.commitment.hex()[:8]} yes 0 tied 4.307692" in text
    assert re.findall(r"(node\d) \w+ \w+ yes (\d) centroid", text) == [("node0", "0"), ("node1", "1")]
    assert "4.307692 tokens" in run(*re.search("`bflnode (.*?)`", text)[1].split(), "--home", home.root).stdout


def test_the_aggregator_s_block_has_the_same_view_and_other_blocks_lead_to_it(queued):
    _, home = queued
    view = view_of(home, 1)

    assert [one["view"] for one in read("block", view["aggregate_height"], "--home", home.root)["rounds"]] == [view]
    assert shown(home, "block 5").split(" aggregator ")[1] == shown(home, "round 1").split(" aggregator ")[1]
    assert "aggregator node2" in shown(home, re.search("`bflnode (.*?)`", shown(home, "block latest"))[1])
    assert read("block", 1, "--home", home.root)["rounds"] == []


def test_full_adds_whole_commitments_and_the_block_s_details(queued):
    harness, home = queued
    commitment = harness.settled(1).clients[0].committed.commitment.hex()
    text = " ".join(run("round", 1, "--full", "--home", home.root).stdout.split())

    assert f"node0, committed in block 2, revealed in block 3 commitment {commitment} recomputed {commitment}" in text
    assert harness.blocks[4].header.state_root.hex() in run("block", 5, "--full", "--home", home.root).stdout


def test_pages_show_the_commitment_beside_its_recomputation(queued):
    harness, home = queued
    with visitor(home) as browser:
        pages = [browser.get(address).text for address in ("/rounds/1", "/blocks/5")]
    for page in pages:
        assert "first in the packing queue" in page
        for client in harness.settled(1).clients:
            assert client.revealed.model.hex()[:12] in page
            assert f'{client.committed.commitment.hex()[:12]} <b class="match">' in page


TAMPERED = {
    "model": lambda one: replace(one, revealed=replace(one.revealed, model=blob("another"))),
    "salt": lambda one: replace(one, revealed=replace(one.revealed, salt=bytes(32))),
    "report": lambda one: replace(one, revealed=replace(one.revealed, report=bytes(16))),
    "commitment": lambda one: replace(one, committed=replace(one.committed, commitment=bytes(32))),
    "no commitment": lambda one: replace(one, committed=None),
}


@pytest.mark.parametrize("part", TAMPERED)
def test_a_tampered_record_shows_a_mismatch(queued, part, tmp_path, capsys):
    harness, home = queued
    settled = harness.settled(1)
    forged = replace(settled, clients=(TAMPERED[part](settled.clients[0]), *settled.clients[1:]))
    with ChainStore.open(home.chain) as store:
        state = store.load_state()
        state.apply({SETTLED.prefix + settled_key(harness.task_id, 1): forged.to_bytes()})
        sources = Sources(store, state, BlobStore(tmp_path), Journal(tmp_path / "rounds"), harness.account(0))
        answer = ChainQueries(sources).round("1")
    render_round(answer, Labels({"mallory": account_text(harness.account(0))}), is_full=False)
    text = capsys.readouterr().out

    assert [client["matches"] for client in answer["view"]["clients"]] == [False, True, True, True, True]
    assert "MISMATCH: the reveal of mallory does not give its commitment" in text
    assert re.search(r"mallory \* .* MISMATCH", text)


def test_a_race_shows_the_order_and_the_weights_of_its_time(raced):
    harness, home, places = raced
    stakes = {key.account: stake for key, stake in zip(harness.keys, harness.setup.stakes, strict=True)}
    scores = {key.account: score for key, score in zip(harness.keys, (2.5, 2.5, 2.5, 2.0), strict=True)}
    view = view_of(home, 1, "--task", "third")

    assert view["election"]["candidates"] == [
        {
            "account": account_text(account),
            "is_queued": False,
            "stake": stakes[account],
            "reputation": scores[account],
            "weight": int(stakes[account] * (1 + scores[account])),
        }
        for account in places
    ]
    assert (harness.actor(places[0]), stakes[places[0]]) == (1, 10)
    for line in ("round 1 --task third", f"block {view['aggregate_height']}"):
        assert "first in a race" in (text := shown(home, line))
        assert "race order node1 0.000035 (stake 0.00001, reputation 2.5), node" in text
    with visitor(home) as browser:
        assert browser.get("/rounds/1?task=third").text.count('<td data-label="reputation">2.5</td>') == 3


def test_queue_explains_a_race_and_rounds_says_cluster_sizes(raced):
    _, home, _ = raced
    text = shown(home, "queue --task third")

    assert "election a race, in an order drawn by stake and reputation" in text
    assert "packing queue not used by this task" in text
    assert "queue position" not in text
    assert "race order" in shown(home, re.search("`bflnode (.*?)`", text)[1])
    assert "cluster sizes" in run("rounds", "--home", home.root).stdout


def test_a_rejected_aggregator_is_passed_over_and_its_block_shows_no_view(tmp_path):
    harness = at_phase(Phase.ATTEST, queue=(2, 3, 1))
    rejected = harness.height
    harness.block(*(harness.attest(actor, Fault.MATRIX_MISMATCH) for actor in harness.validators))
    harness.play_round()
    home = named_home(tmp_path, harness)

    assert "second in the packing queue, which began with node2, node3, node1 passed over node2:" in shown(
        home, "round 1"
    )
    assert "The aggregation by node2 does not count" in shown(home, f"block {rejected}")
    assert read("block", rejected, "--home", home.root)["rounds"][0]["view"] is None


def test_every_exclusion_has_its_reason_without_full(tmp_path):
    home = named_home(tmp_path, faulty_round())
    text = " ".join(run("round", 2, "--home", home.root).stdout.split())
    excluded = [client for client in read("round", 2, "--home", home.root)["clients"] if client["reason"]]

    assert len(excluded) == 4
    assert [client["reason"] for client in excluded if client["reason"] not in text] == []


def test_a_screened_out_site_reads_why_once(tmp_path):
    harness = ordered(RACE, screening.FOUR)
    screening.play(harness, screening.FAULTY)
    text = shown(named_home(tmp_path, harness), "round 1")

    assert "excluded node0: The client's update was rejected as oversized: its L2 norm" in text
    assert text.count("oversized") == 1
    assert "node0: its model was excluded, so it is no input; paid 0 tokens" in text


def test_an_open_round_has_no_check_before_the_reveals_and_no_pay(tmp_path):
    harness = learned()
    harness.block(harness.commit(0))
    home = named_home(tmp_path, harness)
    view, text = view_of(home), shown(home, "round")

    assert (view["pay"], {client["matches"] for client in view["clients"]}) == (None, {None})
    assert "1 of 4 clients have committed, and none has revealed" in text
    assert "node0: it has committed" in text
    assert "4 of 4 match" in shown(home, re.search("`bflnode (.*?)`", text)[1])


def test_commitments_of_an_earlier_attempt_match_and_a_void_round_pays_alike(tmp_path):
    harness = ordered()
    harness.play_to(Phase.AGGREGATE)
    settled = harness.play_round(())
    text = shown(named_home(tmp_path, harness), "round 1 --task order")

    assert (settled.aggregation, settled.slot.attempt) == (None, 3)
    for part in ("aggregator none", "3 of 3 match", "3 earlier attempts failed", "in equal shares, for the models"):
        assert part in text


def test_a_masked_task_claims_only_the_check_of_the_keys(tmp_path):
    harness = sums.masked()
    sums.settle(harness)
    text = shown(named_home(tmp_path, harness), "round 1")

    assert "4 of 4 match: hash(masking key, salt) equals the commitment" in text
    assert "none covers its hash" in text
    assert not re.search("cluster|centroid", text)


def test_commitments_cover_reports_also_in_an_evaluation_round(tmp_path):
    harness = selection.selecting(rounds=2)
    selection.play_values(harness, 0.5)
    harness.block(*(selection.commit(harness, actor, selection.report(0.5)) for actor in selection.CLIENTS))
    harness.block(selection.reveal(harness, 0, selection.report(0.5)))
    home = named_home(tmp_path, harness)

    assert "3 of 3 match: hash(model hash, salt)" in shown(home, "round 2")
    assert "1 of 1 match: hash(report, salt)" in shown(home, "round 3")


def test_contribution_pay_and_the_computing_centre_appear_once_the_task_is_evaluated(tmp_path):
    harness = ordered(VALUED_TERMS, rounds=1)
    harness.play_round()
    before = named_home(tmp_path / "before", harness)
    while answers := value_answers(harness):
        harness.block(*answers)
    after = named_home(tmp_path / "after", harness)
    view, rewards = view_of(after, 1), read("reward", "show", 1, "--home", after.root)

    assert "paid when the task has ended and is evaluated" in shown(before, "round 1")
    assert "by the computing centre node" in shown(after, "round 1")
    assert [(one["pay"], one["contribution_pay"]) for one in view["clients"]] == [
        (one["net"], one["worth_income"]) for one in rewards["clients"]
    ]
    assert view["pay"]["reserved"] == view["pay"]["centre_income"] + sum(
        one["contribution_pay"] for one in view["clients"]
    )


def test_a_node_without_the_blocks_still_checks_and_says_what_it_lacks(queued, tmp_path):
    harness, home = queued
    with from_snapshot(tmp_path, harness) as store:
        view = round_view(store, harness.tree, harness.settled(1), harness.task, harness.account(4))

    assert list(faults(view, RoundView)) == []
    assert view["election"] == view_of(home, 1)["election"]
    assert {(one["matches"], one["commit_height"]) for one in view["clients"]} == {(True, None)}
    assert (view["aggregate_height"], view["approval"]["validators"]) == (None, None)
    assert "This node has no blocks up to 6" in view["notes"][0]


def test_rounds_of_edition_7_say_that_they_lack_the_draw(tmp_path):
    harness = learned(edition=7)
    home = named_home(tmp_path, harness)

    assert "do not record their order and weights" in shown(home, "round 1")
    assert f"do not record their weights order node{harness.line[0]}, node{harness.line[1]}," in shown(home, "round 2")


def alone(**setup):
    """After a round in which node4 has aggregated, and has a cluster of its own."""
    harness = opened(actors=5, stakes=(10,) * 5, queue=(4,), clusters=3, **setup)
    harness.labels = (0, 1, 0, 1, 2)
    harness.play_round()
    return harness


def test_a_client_alone_in_its_cluster_reads_why_and_that_it_earns_less(tmp_path, queued):
    home = named_home(tmp_path, alone(), actor=4)
    why = "is alone in its cluster, which lowers its pay: less similar to the other clients"

    assert f"node4 {why} (0.00 at best, against their 0.90)." in shown(home, "round latest")
    assert f"The client {why}" in (text := shown(home, "reward explain"))
    assert "As the aggregator" in text
    assert "alone" not in shown(home, "reward explain --client node0") + shown(queued[1], "round latest")


def test_a_lone_cluster_claims_no_lower_pay_or_low_similarity_that_the_round_lacks():
    harness = alone(rho=1)
    settled, task = harness.settled(1), harness.task
    triangle = triangle_from_matrix(similarity(harness.labels, low=8_500))
    close = replace(settled, aggregation=replace(settled.aggregation, triangle=triangle))
    adaptive = replace(task, terms=replace(TERMS, adapts_clusters=True))

    assert lone_positions(close, task) == [4]
    assert lone_cluster_sentence(close, task, [4], "It") == (
        "It is alone in its cluster: the task requires 3 clusters."
    )
    assert "clients in earlier rounds" in lone_cluster_sentence(close, adaptive, [4], "It")


def test_the_hash_check_counts_the_missing_reveals_and_a_stopped_node_says_so(tmp_path):
    harness = learned()
    harness.play_to(Phase.REVEAL)
    harness.block(*(harness.reveal(actor) for actor in range(3)))
    home = named_home(tmp_path, harness)

    assert "3 of 3 match their commitments; no reveal from 1 of 4 clients" in shown(home, "round")
    for line in ("round current", "round 2", "round latest", "queue"):
        assert "the node is stopped, so the network may be further on" in shown(home, line)
    assert "stopped" not in shown(home, "round 1")


def test_an_absent_client_reads_whether_it_had_left_or_not_yet_joined(tmp_path):
    harness = Harness(actors=5, rounds=6, clients_start=4)
    harness.block(*(harness.register(actor) for actor in range(4)))
    for _ in range(4):
        harness.play_round((0, 1, 2))
    harness.block(harness.register(4))
    home = named_home(tmp_path, harness)

    assert "It had left after round 3, which it missed." in shown(home, "reward explain 4 --client node3")
    assert "It had not yet taken part in this task." in shown(home, "reward explain 4 --client node4")


def test_a_restarted_task_is_told_from_its_earlier_run(tmp_path, caplog):
    caplog.set_level("INFO", "bflnode.node.runtime.health.round_log")
    harness = opened(**REPEATING | {"rounds": 3}, admission_pool=9_000)
    log = RoundLog(harness.account(0), Journal(tmp_path / "journal"), dict, 0)
    for _ in range(3):
        harness.play_round()
        log.follow(harness.tree)
    harness.task_id = open_tasks(harness.tree)[0].id
    harness.register_all()
    harness.play_round()
    log.follow(harness.tree)
    home = named_home(tmp_path, harness)

    assert re.findall(r"this is task (\d): .* --task (\d)", caplog.text) == [("0", "0"), ("1", "1")]
    refusals = [complaint(run("round", number, "--home", home.root), 1) for number in (3, 4)]
    assert "restarted as task 1: for the earlier round 3, give --task 0" in refusals[0]
    assert "restarted" not in refusals[1]
    assert "3 of 3 of task 0 (" in shown(home, "round 3 --task 0")
    assert "1 of 3 of task 1 (" in shown(home, "round 1")


def test_the_finished_task_stays_the_default_and_a_newer_cancelled_one_is_announced(tmp_path):
    harness = ordered(rounds=1)
    harness.play_round()
    publish(harness, TERMS, name="second", rounds=5)
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
    harness.play_round()
    harness.block(harness.sign(REQUESTER, TaskCancel(harness.task_id), nonce=harness.nonce(REQUESTER)))
    harness.play_round()
    home = named_home(tmp_path, harness)

    assert read("task", "show", "--home", home.root)["name"] == "order"
    for line in ("round latest", "reward explain", "task show"):
        assert "the newest (task 2) was cancelled" in run(*line.split(), "--home", home.root).stderr
    assert "cancelled" not in run("round", "--task", "2", "--home", home.root).stderr


def test_a_task_without_clusters_is_paid_in_equal_shares_in_every_command(tmp_path):
    harness = sums.masked()
    sums.settle(harness)
    home = named_home(tmp_path, harness)

    for line in ("round 1", "reward explain 1", "task show"):
        assert "in equal shares" in run(*line.split(), "--home", home.root).stdout


@pytest.mark.parametrize(
    ("edition", "reports", "effect"),
    [
        (8, [16, 16, 0, 0], "ignored, because 2 of 4 sites sent a report"),
        (8, [16, 0, 0, 0], "the update was left out"),
        (7, [27, 27, 11, 11], "ignored under edition 7's rules"),
    ],
)
def test_the_full_round_shows_label_reports_and_their_effect(tmp_path, edition, reports, effect):
    harness = ordered(TERMS, screening.FOUR, rounds=2, edition=edition)
    harness.play_round()
    labels.play_reports(harness, *reports)
    home = named_home(tmp_path, harness)
    reporters = ", ".join(f"node{actor}" for actor, report in enumerate(reports) if report >= 16)

    clients = read("round", 2, "--home", home.root)["clients"]
    text = " ".join(run("round", 2, "--full", "--home", home.root).stdout.split())

    assert [client["label_report"] for client in clients] == reports
    assert [effect in client["label_report_text"] for client in clients] == [report >= 16 for report in reports]
    assert f"label report {reporters}: labels contradict the other sites' joint model; {effect}" in text
    assert "label report" not in shown(home, "round 2")


def test_queue_positions_count_from_one_in_commands_and_on_the_dashboard(queued):
    home = queued[1]
    found = read("queue", "--home", home.root)
    last = found["queue"][-1]
    [voter] = [one for one in found["validators"] if one["account"] == last]
    position = len(found["queue"])
    assert voter["queue_position"] == position - 1, "JSON counts from 0"
    assert re.search(rf"{last[:12]}\S* +[\d.]+ +{position} ", run("queue", "--home", home.root).stdout)
    for command in (("account",), ("validator", "show")):
        assert re.search(rf"proposer queue +position {position}\n", run(*command, last, "--home", home.root).stdout)
    with visitor(home) as browser:
        assert f"<small>position {position}</small>" in browser.get("/").text


def test_the_similarity_matrix_names_its_rows_and_columns_by_cluster(queued):
    with visitor(queued[1]) as browser:
        [matrix] = re.findall(r'<svg class="map".*?</svg>', browser.get("/rounds/1").text)
    diagonal = re.findall(r"<title>(\w+) and \1:", matrix)
    assert (len(set(diagonal)), "alice" in diagonal) == (5, True)
    assert re.findall(r'"end">(\w+)<', matrix) == re.findall(r'rotate\(-90\)">(\w+)<', matrix) == diagonal


def test_status_says_when_the_last_round_left_this_site_unpaid(tmp_path):
    harness = ordered(TERMS, screening.FOUR, rounds=4)
    harness.play_round()
    labels.play_reports(harness, labels.SWAPPED, *[labels.GOOD] * 3)
    home = named_home(tmp_path / "unpaid", harness)
    note = "unpaid in round 2 of task 1 ('order'): label check failed; see `bflnode reward explain 2 --task 1`"
    assert note in shown(home, "status")
    assert "failed the label check" in shown(home, "reward explain 2 --task 1")
    assert "unpaid" not in str(task_notes(harness.tree, harness.account(1)))
    labels.play_reports(harness, *[labels.GOOD] * 4)
    assert "unpaid" not in str(task_notes(harness.tree, harness.account(0)))
    labels.play_reports(harness, labels.SWAPPED, *[labels.GOOD] * 3)
    assert "unpaid in round 4" in shown(named_home(tmp_path / "ended", harness), "status")


def test_task_show_says_that_a_valuation_waits_for_its_key(tmp_path):
    harness = ordered(VALUED_TERMS, rounds=1)
    harness.play_round()
    text = " ".join(run("task", "show", "1", "--home", named_home(tmp_path, harness).root).stdout.split())
    assert "status trained: waits for the key of the validation set" in text
    assert re.search(r"the requester's node has yet to publish the key .* by \d{4}-.* UTC, the clients are paid", text)
    harness.block(*value_answers(harness))
    assert (harness.task.status.name, status_reason(harness.tree, harness.task)) == ("VALUING", "")
