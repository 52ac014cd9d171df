"""Late sites, sites with one class and absent sites change neither the groups nor the result."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.task import Phase
from bflnode.consensus.chain.terms import Screen, terms_in_force, unsupported_term
from bflnode.consensus.chain.transaction import TaskPause
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.rounds.clustering.cluster_count import MAX_ABSENCE, cluster_history
from bflnode.consensus.rounds.clustering.roster import ResultSource, Roster, place_uncompared, result_source
from bflnode.node.workers.aggregation.joint_model import JointSource
from tests.consensus.deciding import decision, removal, replace_key
from tests.consensus.economy.contract_harness import TERMS, network
from tests.consensus.harness import blob

from .test_base_models import GROUPED, Sites, parted

pytestmark = pytest.mark.slow


def last(sites):
    return sites.harness.settled(sites.harness.task.round - 1)


def remembered(sites):
    harness = sites.harness
    return sorted(harness.actor(site.account) for site in cluster_history(harness.tree, harness.task).sites)


def pause(harness, actor):
    return harness.sign(actor, TaskPause(harness.task_id), nonce=harness.nonce(actor))


@pytest.mark.parametrize(
    ("bases", "labels", "source"),
    [
        ("aaabb", "00-11", ResultSource((0,))),
        ("aaabb", "0--11", ResultSource((0,))),
        ("aaabb", "---00", ResultSource(kept="a")),
        ("aaabb", "000--", ResultSource((0,))),
        ("aabb", "001-", ResultSource((0, 1))),
        ("aabb", "00--", ResultSource(kept="last")),
        ("aabbx", "00112", ResultSource((0, 1))),
        ("aaabbx", "00011-", ResultSource((0, 1))),
        ("aaaaa", "0011-", ResultSource((0, 1))),
        ("xyz", "01-", ResultSource((0, 1))),
    ],
)
def test_the_result_counts_absent_sites_and_omits_lone_ones(bases, labels, source):
    roster = Roster(frozenset(), tuple(enumerate(bases)), last_result="last")
    present = [site for site, label in enumerate(labels) if label != "-"]
    found = [int(labels[site]) for site in present]
    assert result_source(roster, present, [bases[site] for site in present], (), found) == source


@pytest.mark.parametrize(
    ("compared", "absent", "most", "labels"),
    [
        ("baa", "", 8, (0, 1, 1, 0)),
        ("caa", "", 8, (0, 1, 1, 1)),
        ("caa", "b", 8, (0, 1, 1, 2)),
        ("caa", "b", 2, (0, 1, 1, 1)),
        ("bba", "", 8, (0, 1, 1, 1)),
    ],
)
def test_an_uncompared_update_follows_its_base(compared, absent, most, labels):
    assert place_uncompared({0: 0, 1: 1, 2: 1}, compared + "b", set(absent), most) == labels


@pytest.mark.parametrize(
    ("bases", "absent", "most", "labels"),
    [("xa", "a", 8, (0, 0)), ("ax", "a", 8, (0, 0)), ("xab", "ab", 2, (0, 0, 1)), ("xab", "ab", 1, (0, 0, 0))],
)
def test_without_a_compared_update_the_first_absent_group_shares_label_0_with_the_rest(bases, absent, most, labels):
    assert place_uncompared({}, bases, set(absent), most) == labels


@pytest.mark.parametrize(("edition", "labels"), [(9, "011"), (10, "000")])
def test_sites_with_one_class_do_not_set_a_centre_apart_even_without_screening(edition, labels):
    clinics, harness = dict.fromkeys((1, 2), (100, 0)), network(actors=8, edition=edition)
    assert Sites("aoo", replace(GROUPED, screen=Screen.OFF), 8, clinics, harness).play("aoo", 3) == labels


def test_a_model_with_its_own_loss_has_one_class_everywhere_and_still_forms_groups():
    assert Sites("aabb", histograms=dict.fromkeys(range(4), (100,)), classes=1).play("aabb", 3) == "0011"


def test_a_late_site_is_compared_from_its_second_update():
    sites = parted("aaa-")
    sites.harness.block(sites.harness.register(3))
    sites.play("aaa-")
    assert (sites.play("aaax"), remembered(sites)) == ("0000", [0, 1, 2])
    assert len({client.gross for client in last(sites).clients}) == 1
    assert (sites.play("aaaa"), remembered(sites)) == ("0000", [0, 1, 2, 3])


def test_the_label_check_and_the_majority_omit_a_lone_site():
    sites = parted("aaabbx")
    harness = sites.harness
    source = JointSource(harness.task.specification, harness.task.terms, last(sites), harness.account(0))
    assert [harness.actor(one.account) for one in source.others] == [1, 2, 3, 4]
    sites.play("aaabbx", oversized=(5,))
    assert last(sites).aggregation.result_clusters == (0,)


def test_a_dropped_majority_keeps_the_result_and_its_group():
    sites = Sites("aaabb", clients_min=2)
    sites.play("aaabb", 3)
    harness, model = sites.harness, sites.base(0)
    sites.play("---bb", MAX_ABSENCE + 1)
    assert harness.participant(0).is_leaving
    assert (last(sites).aggregation.outputs[-1], last(sites).aggregation.keeps_result) == (model, True)
    harness.block(harness.register(0))
    harness.labels = (0, 0)
    harness.play_to(Phase.AGGREGATE)
    body = harness.aggregate().body
    wrong = harness.sign(harness.actor(harness.round.aggregator), replace(body, outputs=(blob("x"),) * 2))
    assert harness.rejection(wrong).reason is Reason.WRONG_OUTPUTS
    harness.play_round()
    assert sites.play("a--bb", reporting=(0,)) == "0--11"
    assert last(sites).aggregation.result_clusters == (0,)


@pytest.mark.parametrize("is_dropped", [False, True])
@pytest.mark.parametrize("event", ["leaves", "is removed", "replaces its key"])
def test_a_site_counts_once_and_until_it_is_gone(event, is_dropped):
    sites = parted("bbaaa")
    harness, heirs = sites.harness, []
    if is_dropped:
        harness.block(pause(harness, 4))
    if event == "replaces its key":
        heirs = [replace_key(harness, 4)]
    else:
        harness.block(harness.leave(4) if event == "leaves" else decision(harness, removal(harness, 4)))
    sites.play("bbaa-", 2)
    assert remembered(sites) == [0, 1, 2, 3, *heirs]
    assert len(harness.round.clients) + len(harness.round.dropped_bases) == 4 + len(heirs)
    assert last(sites).aggregation.result_clusters == ((1,) if heirs else (0, 1))


def test_an_expelled_site_stops_counting():
    sites = parted("bbaaa")
    while not sites.harness.participant(4).is_leaving:
        sites.play("bbaaa", oversized=(4,))
    sites.play("bbaa-")
    assert (remembered(sites), last(sites).aggregation.result_clusters) == ([0, 1, 2, 3], (0, 1))


def test_a_group_that_leaves_changes_no_running_aggregation_and_no_longer_counts_afterwards():
    sites = Sites("aabbb", clients_min=2)
    sites.play("aabbb", 3)
    harness = sites.harness
    harness.labels = (0, 0, 1, 1)
    harness.play_to(Phase.AGGREGATE, range(4))
    prepared = harness.aggregate()
    harness.block(*map(harness.leave, (2, 3, 4)))
    harness.block(prepared)
    assert harness.play_round().aggregation.result_clusters == (1,)
    assert cluster_history(harness.tree, harness.task).groups == 1


def test_only_new_tasks_with_group_models_have_the_rules():
    stable = terms_in_force(GROUPED, rules_of(10))
    assert [unsupported_term(stable, rules_of(edition)) for edition in (9, 10)] == ["has_stable_groups", ""]
    assert not terms_in_force(replace(TERMS, has_stable_groups=True), rules_of(10)).has_stable_groups
    harness = Sites("aaa", harness=network(actors=8, edition=9)).harness
    assert harness.rejection(pause(harness, 0)).reason is Reason.UNSUPPORTED
