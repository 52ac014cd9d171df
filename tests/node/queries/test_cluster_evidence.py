"""The evidence of a round's clusters is what the chain used, and suffices to recompute centroids and queue."""

import re
from dataclasses import replace
from math import dist
from statistics import fmean

import numpy as np
import pytest

from bflnode.consensus.chain.specification import ProbeMode
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.transaction import ProbeOpening
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.rounds.clustering.cluster_count import cluster_history
from bflnode.consensus.rounds.clustering.spectral import matrix_from_triangle, triangle_from_matrix
from bflnode.fl.aggregate.paa_prototypes import choose_probe, serialize_samples
from bflnode.node.cli.chain.cluster_text import matrix_lines
from bflnode.node.cli.console.members import Labels
from bflnode.node.queries import cluster_evidence as _cluster_evidence
from bflnode.node.queries.cluster_evidence import cluster_evidence, mean_similarities
from bflnode.node.reports.cluster_text import Matrix, matrices, separation
from bflnode.storage.blob_store import BlobStore
from tests.consensus.harness import opened, similarity
from tests.consensus.rounds.clustering.test_base_models import Sites
from tests.node.command_line import read
from tests.node.dashboard.test_public_pages import visitor
from tests.screens import assert_fits, on_terminal

from .test_round_view import named_home


def play(sites, stored, kinds, **similarities):
    """Play a round, and note the means that the chain then holds for each pair of accounts."""
    sites.play(kinds, **similarities)
    history = cluster_history(sites.harness.tree, sites.harness.task)
    accounts, means = (
        [site.account for site in history.sites],
        matrix_from_triangle(history.triangle, len(history.sites)),
    )
    stored.append({(a, b): means[y, x] for y, a in enumerate(accounts) for x, b in enumerate(accounts)})


@pytest.fixture(scope="module")
def grouped(tmp_path_factory):
    """Two groups. Site 4 misses their split, 5 joins late, 1 misses a round, and in the last one updates cancel."""
    sites, stored = Sites("aabba-"), []
    for kinds, within in (("aabba-", 8_000), ("aabba-", 6_000), ("aabb--", 7_000)):
        play(sites, stored, kinds, within=within, between=within // 4)
    sites.harness.block(sites.harness.register(5))
    for kinds, within in (("aabba-", 5_000), ("aabbaa", 9_000), ("a-bbaa", 6_500)):
        play(sites, stored, kinds, within=within, between=within // 5)
    play(sites, stored, "aabbaa", within=-2_500)
    return sites.harness, stored, named_home(tmp_path_factory.mktemp("grouped"), sites.harness)


@pytest.mark.slow
def test_the_replayed_means_are_those_that_the_chain_held_after_each_round(grouped):
    harness, stored, _ = grouped
    for number, held in enumerate(stored, start=1):
        settled = harness.settled(number)
        accounts = [settled.clients[position].account for position in settled.included]
        expected = [[held.get((a, b)) for b in accounts] for a in accounts]
        assert mean_similarities(harness.tree, settled, harness.task) == {
            "similarities": expected,
            "is_confirmed": True,
        }


@pytest.mark.slow
def test_the_first_matrix_explains_the_clusters_when_the_round_s_own_does_not(grouped):
    home = grouped[2]
    means, own = matrices(read("clusters", 7, "--home", home.root), str)
    within, between = separation(means.rows, means.labels)

    assert within > between + 0.3
    assert separation(own.rows, own.labels) == (-0.25, 0)
    text = " ".join(on_terminal("clusters", 7, "--home", home.root).split())
    assert text.index("Mean Pearson correlation of updates, rounds 1 to 7") < text.index("-0.2500")
    assert "they give the recorded clusters" in text
    assert "placed by the model that it trained from: node5" in " ".join(
        on_terminal("clusters", 5, "--home", home.root).split()
    )
    with visitor(home) as browser:
        first, second = re.findall(r'<svg class="map".*?</svg>', browser.get("/rounds/7?task=order").text)
    assert (first.count('class="below"'), second.count('class="below"') > 12) == (2, True), "two are in the scale"


@pytest.mark.slow
def test_means_that_give_other_clusters_or_take_too_long_are_not_passed_off_as_evidence(grouped, monkeypatch):
    harness, _, home = grouped
    settled = harness.settled(7)
    other = replace(settled, aggregation=replace(settled.aggregation, labels=(0, 1) * 3))
    assert not mean_similarities(harness.tree, other, harness.task)["is_confirmed"]

    monkeypatch.setattr(_cluster_evidence, "MAX_REPLAYED_UPDATES", 41)
    text = " ".join(on_terminal("clusters", 7, "--home", home.root).split())
    assert ("too many rounds to recompute" in text, "Mean Pearson" in text) == (True, False)


@pytest.fixture(scope="module")
def paa(tmp_path_factory):
    """A cluster of three with one most central member, and a pair."""
    harness = opened(actors=5)
    harness.labels = (0, 1, 0, 1, 0)
    harness.play_to(Phase.AGGREGATE)
    matrix = similarity(harness.labels, 9_400, 4_200)
    matrix[0][4] = matrix[4][0] = 9_137
    body = replace(harness.aggregate().body, triangle=triangle_from_matrix(matrix))
    harness.block(harness.sign(harness.actor(harness.round.aggregator), body))
    harness.play_round()
    return harness, named_home(tmp_path_factory.mktemp("paa"), harness)


def test_the_printed_matrix_gives_the_printed_distances_centroids_and_queue(paa):
    harness, home = paa
    screen = on_terminal("clusters", 1, "--home", home.root)
    rows = {name: list(map(float, row.split())) for name, row in re.findall(r"(?m)^(node\d) +([-\d. ]+)$", screen)}
    text = " ".join(screen.split())

    assert "Pearson correlation of prototypes in round 1" in text
    for members in (("node0", "node2", "node4"), ("node1", "node3")):
        mean = [fmean(column) for column in zip(*(rows[name] for name in members), strict=True)]
        assert all(f"{name} {dist(rows[name], mean):.4f}" in text for name in members)
    assert "0 3 node0, node2, node4 node2 " in text
    assert "1 2 node1, node3 node1, tied with node3 " in text
    entrants = read("clusters", 1, "--home", home.root)["evidence"]["entrants"]
    assert entrants == [account_text(harness.account(actor)) for actor in harness.queue]
    assert sorted(harness.queue) == [1, 2, 3]
    assert re.search(r"node3 \w+ \w+ yes 1 tied", " ".join(on_terminal("round", 1, "--home", home.root).split()))


def test_a_probe_s_class_and_size_come_from_its_file(paa, tmp_path):
    harness, blobs = paa[0], BlobStore(tmp_path)
    settled, task = harness.settled(1), harness.task

    def probe(labels, *, is_own=False):
        file = blobs.put(serialize_samples(np.zeros((len(labels), 1, 2, 2), np.float32), np.array(labels)))
        mode = ProbeMode.AGGREGATOR if is_own else ProbeMode.PUBLIC
        asked = replace(task, specification=replace(task.specification, probe_set=file, probe_mode=mode, psi=4))
        opening = ProbeOpening(file, bytes(32)) if is_own else None
        found = replace(settled, aggregation=replace(settled.aggregation, opening=opening))
        answer = cluster_evidence(harness.tree, blobs, found, asked, None)["probe"]
        return answer["source"], answer["samples"], answer["category"]

    labels = [0, 1] * 6
    assert probe(labels) == ("public", 4, str(choose_probe(settled.probe_seed, np.array(labels), 4).category))
    assert probe([1, 1, 1], is_own=True) == ("aggregator", 3, "1")
    assert probe([0, 1], is_own=True) == probe([2**60], is_own=True) == ("aggregator", None, None)
    assert cluster_evidence(harness.tree, blobs, settled, task, None)["probe"]["samples"] is None


@pytest.mark.parametrize(("is_exact", "low", "lines"), [(False, 0.42, 22), (False, -0.42, 45), (True, -0.42, 74)])
def test_a_matrix_of_twenty_clients_fits_a_terminal_with_every_value(is_exact, low, lines):
    labels, accounts = (0,) * 12 + (1,) * 8, tuple(f"{index:02}" * 36 for index in range(20))
    rows = tuple(tuple(1 if y == x else 0.94 if labels[y] == labels[x] else low for x in range(20)) for y in range(20))
    names = Labels({f"node{index}": account for index, account in enumerate(accounts)})
    matrix = Matrix("", "", accounts, labels, rows, (rows[0], rows[-1]))

    text = "\n".join(matrix_lines(matrix, names, 80, is_exact=is_exact))

    assert_fits(text, lines=lines)
    assert text.split().count(f"{low:.4f}" if is_exact else f"{100 * low:.0f}") == 2 * 12 * 8 + 20 * is_exact
