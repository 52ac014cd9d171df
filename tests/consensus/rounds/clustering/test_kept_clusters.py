"""The base models of absent sites in tasks that have a model per cluster, but no group models."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.chain.task_result import received_model, result_models
from bflnode.node.models.final_scores import site_task
from bflnode.node.models.retention import Retention
from tests.consensus.economy.contract_harness import TERMS, network, publish
from tests.consensus.governance.test_upgrade import signed
from tests.consensus.harness import opened
from tests.consensus.rounds.test_cacc_packing_queue import chain
from tests.consensus.setups import SPECIFICATION

from .test_base_models import GROUPED, METHOD, Sites

PAA = {"rule": StrategyId.PAA, "shared_permille": 1000, "momentum_permille": 0}
SHRINKAGE = {"shared_permille": 300}


def clustered(kinds, method=PAA, edition=12, **changes):
    """A task with two clusters, after its first round."""
    sites = Sites(kinds, TERMS, 2, harness=network(actors=8, edition=edition), **method | changes)
    sites.play(kinds)
    return sites


def served(sites, actor):
    return site_task(sites.harness.tree, sites.harness.task, sites.harness.account(actor)).received


@pytest.mark.parametrize("method", [PAA, SHRINKAGE], ids=["paa", "shrinkage"])
@pytest.mark.parametrize(("edition", "peer"), [(11, 0), (12, 4)])
def test_a_site_that_misses_a_round_is_served_its_cluster_s_model_from_edition_12(method, edition, peer):
    sites = clustered("aaaabb", method, edition)
    assert sites.play("aaaab-") == "00001-"
    harness = sites.harness
    assert served(sites, 5) == sites.duty(5).base == sites.base(peer)
    assert received_model(harness.tree, harness.settled(2), harness.account(5)) == sites.base(peer)
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize(("edition", "peer"), [(11, 0), (12, 4)])
def test_a_task_without_terms_follows_the_same_rule(edition, peer):
    harness = opened(actors=6, edition=edition, specifications=(replace(SPECIFICATION, clusters=2, clients_start=6),))
    for labels in ([0, 0, 0, 0, 1, 1], [0, 0, 0, 0, 1]):
        harness.labels = labels
        harness.play_round(range(len(labels)))
    assert harness.task.terms is None
    assert harness.participant(0).base != harness.participant(4).base
    assert harness.participant(5).base == harness.participant(peer).base


@pytest.mark.parametrize(("edition", "kinds", "output"), [(11, "aaaabb", -1), (12, "aaaabb", 1), (12, "aaaaab", -1)])
def test_a_screened_out_site_follows_its_cluster_or_else_gets_the_global_model(edition, kinds, output):
    sites = clustered(kinds, edition=edition)
    assert sites.play("aaaabb", oversized=(5,)) == "00001-"
    assert sites.base(5) == sites.harness.settled(2).aggregation.outputs[output]


@pytest.mark.parametrize(("samples", "peer"), [(100, 4), (90, 0)], ids=["same data", "other data"])
def test_a_site_that_registers_again_keeps_its_cluster_only_with_the_same_data(samples, peer):
    sites = clustered("aaaabb")
    sites.harness.block(sites.harness.leave(5))
    sites.play("aaaab-", 2)
    sites.harness.block(sites.harness.register(5, samples=samples))
    sites.play("aaaab-")
    assert sites.duty(5).base == sites.base(peer)


def test_an_absent_cluster_keeps_its_model_and_nodes_keep_the_file():
    sites = clustered("aaaabb")
    model, harness = sites.base(4), sites.harness
    sites.play("aacc--", 6)
    assert served(sites, 4) == served(sites, 5) == model
    assert model in set(Retention(harness.tree, (), (), 1).files_kept(harness.task))
    assert model in result_models(harness.tree, harness.task)


def test_with_shrinkage_an_absent_cluster_gets_a_current_model():
    sites = clustered("aaaabb", SHRINKAGE)
    assert sites.play("aaac--") == "0001--"
    assert sites.base(4) == sites.base(5) == sites.base(0)


def test_a_site_whose_cluster_splits_stays_with_the_larger_part():
    sites = clustered("aaabbbb")
    assert sites.play("aaaabb-") == "000011-"
    sites.play("aaaabb-")
    assert sites.base(6) == sites.base(5) != sites.base(0)


def test_newcomers_do_not_decide_where_the_largest_cluster_went():
    sites = clustered("aaabb---")
    sites.harness.block(*(sites.harness.register(actor) for actor in (5, 6, 7)))
    sites.play("aaabb---")
    assert sites.play("-aabbbbb") == "-0011111"
    assert sites.base(0) == sites.base(1)


def test_a_single_model_is_shared_even_if_only_newcomers_trained_it():
    sites = clustered("a-", clients_min=1)
    sites.harness.block(sites.harness.register(1))
    sites.play("a-")
    assert sites.play("-a") == "-0"
    assert sites.base(0) == sites.base(1)


def with_newcomer(sites, kinds):
    """Register the actor after those of `kinds`, and play the round that is running."""
    sites.harness.block(sites.harness.register(len(kinds)))
    sites.play(kinds)
    return sites.duty(len(kinds))


@pytest.mark.parametrize("method", [PAA, SHRINKAGE], ids=["paa", "shrinkage"])
@pytest.mark.parametrize("kinds", ["aaabb", "aaaab"], ids=["pair", "cluster of one"])
def test_a_newcomer_may_start_from_any_cluster_s_model_but_only_once(method, kinds):
    sites = clustered(kinds, method, 13)
    harness, duty = sites.harness, with_newcomer(sites, kinds)
    assert (duty.base, duty.other_bases, duty.is_newcomer) == (sites.base(0), (sites.base(4),), True)
    harness.block(sites.choice(5, chosen := sites.base(4)))
    sites.play(kinds + "b")
    assert harness.settled(3).clients[5].base == chosen
    assert (sites.duty(5).base, sites.duty(5).other_bases) == (sites.base(4), ())
    assert harness.rejection(sites.choice(5, sites.base(0))).reason is Reason.UNSUPPORTED
    assert harness.replayed().root == harness.tree.root


@pytest.mark.parametrize("leaves", [False, True], ids=["misses a round", "leaves"])
def test_a_returning_site_has_no_choice(leaves):
    sites = clustered("aaaabb", edition=13)
    if leaves:
        sites.register_again(5)
    sites.play("aaaab-")
    assert (sites.duty(5).base, sites.duty(5).other_bases) == (sites.base(4), ())
    assert sites.harness.rejection(sites.choice(5, sites.base(0))).reason is Reason.UNSUPPORTED


def test_a_task_that_began_before_the_upgrade_offers_no_choice():
    sites = clustered("aaabb")
    sites.harness.block(signed(sites.harness, (0, 1, 2, 3), 13))
    assert with_newcomer(sites, "aaabb").other_bases == ()
    assert sites.harness.rejection(sites.choice(5, sites.base(4))).reason is Reason.UNSUPPORTED


def test_a_private_task_offers_no_choice():
    harness = network(actors=5)
    publish(harness, clusters=2)
    publish(harness, replace(TERMS, epsilon_milli=2_000), actor=0, clusters=2)
    assert [task.newcomers_choose for task in all_tasks(harness.tree)[1:]] == [True, False]


def test_only_new_tasks_with_several_models_and_no_groups_have_the_rule():
    harness = network(edition=11, actors=5)
    publish(harness, clusters=2)
    harness.block(signed(harness, (0, 1, 2, 3), 12))
    publish(harness, clusters=2)
    publish(harness, actor=0, clusters=1)
    publish(harness, actor=1, clusters=2, **METHOD | {"shared_permille": 1000})
    publish(harness, GROUPED, actor=2, clusters=2, **METHOD)
    assert [task.keeps_clusters for task in all_tasks(harness.tree)] == [False, False, True, False, False, False]


@pytest.mark.parametrize(
    ("edition", "is_upgraded", "expected"),
    [(11, False, [False, False]), (11, True, [False, True]), (12, False, [True] * 2)],
)
def test_a_repetition_has_the_rule_of_the_edition_in_which_it_begins(edition, is_upgraded, expected):
    harness = chain("00111", 4, edition=edition, rounds=1, repeats=True, rule=StrategyId.PAA)
    if is_upgraded:
        harness.block(signed(harness, (0, 1, 2, 3), 12))
    harness.play_round()
    assert [task.keeps_clusters for task in all_tasks(harness.tree)] == expected
