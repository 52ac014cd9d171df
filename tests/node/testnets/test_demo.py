"""The demo's defaults and faulty nodes, before any node runs."""

import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.data.datasets import summary
from bflnode.node.testnets.demo import with_demo_defaults
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.homes import make_testnet


@pytest.mark.parametrize("option", ["validators", "samples", "alpha", "dataset", "epsilon", "training.learning_rate"])
def test_an_option_about_the_study_keeps_the_ordinary_defaults(option):
    assert with_demo_defaults(TestnetOptions(), {"seed", option}) == TestnetOptions()


def test_the_demo_has_few_training_samples_but_enough_test_samples(short_path):
    testnet = make_testnet(short_path, with_demo_defaults(TestnetOptions(), {"seed"}))
    shards = [summary(home.shard) for home in testnet.homes]
    assert sum(sum(shard.histogram) for shard in shards) < 200
    assert sum(shard.tests for shard in shards) > 250


def test_the_last_nodes_are_faulty_and_rounds_do_not_need_them(short_path):
    homes = make_testnet(short_path, TestnetOptions(faulty=2)).homes
    assert [load_configuration(home).training.update_scale for home in homes] == [1, 1, 1, 100, 100]
    assert homes[0].load_genesis().tasks[0].specification.clients_min == 3


@pytest.mark.parametrize("faulty", [2, 9])
def test_faulty_nodes_must_be_a_minority(short_path, faulty):
    with pytest.raises(HomeError, match="with 4 nodes, lower --faulty to 1"):
        make_testnet(short_path / "net", TestnetOptions(validators=4, faulty=faulty))
    assert not (short_path / "net").exists()
