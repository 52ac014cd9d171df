"""The demo's defaults, faulty nodes and successive tasks, before any node runs."""

import numpy as np
import pytest

from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.chain.terms import Election
from bflnode.fl.data.planted_groups import group_of
from bflnode.fl.data.samples import as_float, load_shard
from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.ingest.datasets import summary
from bflnode.node.testnets import processes
from bflnode.node.testnets.demo import with_demo_defaults
from bflnode.node.testnets.demo_summary import found_groups
from bflnode.node.testnets.folder import TestnetOptions, load_testnet
from bflnode.node.testnets.homes import POCKET, make_testnet
from bflnode.storage.home_lock import HomeLock
from tests.node.command_line import complaint, run


@pytest.mark.parametrize("option", ["validators", "samples", "alpha", "dataset", "epsilon", "training.learning_rate"])
def test_an_option_about_the_study_keeps_the_ordinary_defaults(option):
    assert with_demo_defaults(TestnetOptions(), {"seed", option}) == TestnetOptions()


def demo(*given, **options):
    return with_demo_defaults(TestnetOptions(**options), {*given, *options} - {"agreed"})


def test_the_demo_has_few_training_samples_but_enough_test_samples(short_path):
    shards = [summary(home.shard) for home in make_testnet(short_path, demo(seed=2)).homes]
    assert [(sum(shard.histogram), shard.tests) for shard in shards] == [(30, 173)] * 5


@pytest.mark.parametrize("options", [{"rule": "paa"}, {"agreed": {"rule": "paa", "probe_mode": "aggregator"}}])
def test_the_papers_strategy_gets_the_demos_data_and_enough_steps(short_path, options):
    testnet = make_testnet(short_path, demo("rule", "probe_mode", **options))
    task = testnet.homes[0].load_genesis().tasks[0]
    assert (testnet.options.has_planted_groups, task.terms.min_steps) == (True, 100)


def created(folder, *options):
    assert (done := run("testnet", "init", "-o", folder, *options)).exit_code == 0, done.output
    return load_testnet(folder)


def training(testnet):
    task = testnet.homes[0].load_genesis().tasks[0].specification
    return task.rounds, task.epochs, task.learning_rate_micro


def test_a_private_task_keeps_its_own_training_defaults(short_path):
    plain = training(created(short_path / "plain", "-v", 3, "--epsilon", 2))
    assert training(created(short_path / "masked", "-v", 3, "--epsilon", 2, "--secure-aggregation")) == plain


def test_twenty_nodes_of_the_demo_have_thirty_samples_each_and_enough_for_a_test(short_path):
    shards = [summary(home.shard) for home in created(short_path / "net", "--demo", "-v", 20).homes]
    assert {(sum(shard.histogram), shard.tests) for shard in shards} == {(30, 46), (30, 47)}


def test_successive_tasks_keep_the_demos_data_at_any_size():
    assert demo(tasks=3, validators=6).has_planted_groups


@pytest.mark.parametrize(
    ("options", "code", "reason"),
    [
        ("run --demo -v 21", 1, "need 2 to 20 nodes, not 21"),
        ("up net --demo -v 1", 1, "need 2 to 20 nodes, not 1"),
        ("run --demo --epsilon 2", 1, "leave out --demo or --epsilon"),
        ("run --demo --alpha 0.1", 2, "--alpha cannot be used with --demo"),
        ("run --demo --set recipe=.", 2, "--recipe cannot be used with --demo"),
        ("up net --demo --data .", 2, "--data cannot be used with --demo"),
    ],
)
def test_the_demo_refuses_other_data_and_sizes_without_two_testable_groups(
    tmp_path, monkeypatch, options, code, reason
):
    monkeypatch.chdir(tmp_path)
    assert reason in complaint(run("testnet", *options.split()), code)
    assert not list(tmp_path.iterdir())


def images(*parts):
    """The digits in some samples, whatever their rotation."""
    inputs = [image for part in parts for image in as_float(part.inputs)]
    return {min(np.rot90(image, turns, (1, 2)).tobytes() for turns in range(4)) for image in inputs}


def test_each_task_has_validation_samples_that_no_node_and_no_other_task_has(short_path):
    testnet = make_testnet(short_path, demo(pay="shapley", tasks=3))
    genesis = testnet.homes[0].load_genesis()
    later = [load_shard(short_path / "spare" / f"validation{number}.npz") for number in (1, 2)]
    held = [load_shard(path) for home in testnet.homes for path in (home.shard, home.test_set)]

    second, third = (images(shard.train, shard.test) for shard in later)
    assert (len(second), len(third), len(second | third)) == (100, 100, 200)
    assert (second | third).isdisjoint(images(*(part for shard in held for part in (shard.train, shard.test))))
    (first,) = genesis.tasks
    assert {one.account: one.balance for one in genesis.accounts}[first.requester] == POCKET + 2 * first.escrow


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (demo(tasks=2, alpha=0.1), "--tasks needs the demo's data"),
        (demo(tasks=2, rule="paa", probe_mode="aggregator"), "leave out --probe-mode or --tasks"),
        (demo(tasks=9), "give 1 to 8"),
    ],
)
def test_tasks_that_could_not_be_published_are_refused_at_once(short_path, options, reason):
    with pytest.raises(HomeError, match=reason):
        make_testnet(short_path / "net", options)
    assert not (short_path / "net").exists()


@pytest.mark.parametrize(
    ("clusters", "is_found"),
    [
        ((0, 1, 0, 1, None), True),
        ((1, 0, 1, 0, 2), True),
        ((0, 0, 1, 1, None), False),
        ((0, 0, 0, 0, None), False),
        ((0, 1, 0, None, None), False),
    ],
)
def test_groups_are_found_if_the_honest_nodes_clusters_equal_them(clusters, is_found):
    groups = {f"node{index}": group_of(index) for index in range(5)}
    report = {"groups": groups, "screening": [{"node": "node4", "is_faulty": True}]}
    payments = [{"node": node, "cluster": cluster} for node, cluster in zip(groups, clusters, strict=True)]
    assert found_groups(report, {"payments": payments}) == is_found


def test_groups_are_found_among_more_than_ten_nodes():
    groups = {f"node{index}": group_of(index) for index in range(20)}
    payments = [{"node": node, "cluster": index % 2} for index, node in enumerate(groups)]
    assert found_groups({"groups": groups, "screening": []}, {"payments": payments})


def test_up_creates_a_testnet_with_its_options_and_refuses_others_later(short_path, monkeypatch):
    def up(*_):
        raise HomeError("the nodes would start now")

    monkeypatch.chdir(short_path)
    monkeypatch.setenv("HOME", str(short_path))
    monkeypatch.setattr(processes, "up", up)
    for _ in range(2):
        assert "would start" in complaint(run("testnet", "up", "--rule", "paa", "--election", "race"), 1)

    (task,) = load_testnet(short_path / "testnet").homes[0].load_genesis().tasks
    assert (task.specification.rule, task.terms.election, task.repeats) == (StrategyId.PAA, Election.RACE, True)
    assert "was created with --election race" in complaint(run("testnet", "up", "--election", "cacc"), 1)
    assert "would start" in complaint(run("testnet", "up"), 1)


def test_down_ends_the_launcher_although_a_reader_has_just_opened_a_stopped_home(short_path, monkeypatch):
    testnet, stopped = make_testnet(short_path, TestnetOptions(validators=1)), []
    monkeypatch.setattr(processes, "stop_nodes", lambda *_, **__: ())
    monkeypatch.setattr(processes, "stop_launcher", stopped.append)
    with HomeLock(testnet.homes[0].root):
        processes.down(testnet)
    assert stopped == [testnet]


def test_the_last_nodes_are_faulty_and_rounds_do_not_need_them(short_path):
    homes = make_testnet(short_path, TestnetOptions(faulty=2)).homes
    assert [load_configuration(home).training.update_scale for home in homes] == [1, 1, 1, 100, 100]
    assert homes[0].load_genesis().tasks[0].specification.clients_min == 3


@pytest.mark.parametrize("faulty", [2, 9])
def test_faulty_nodes_must_be_a_minority(short_path, faulty):
    with pytest.raises(HomeError, match="with 4 nodes, lower --faulty to 1"):
        make_testnet(short_path / "net", TestnetOptions(validators=4, faulty=faulty))
    assert not (short_path / "net").exists()
