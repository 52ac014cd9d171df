"""The default testnet's tasks differ from each other, and its proofs stay verifiable."""

from dataclasses import replace

import pytest

from bflnode.consensus.lightclient.verifier import trusting_period_ms
from bflnode.fl.data.samples import load_shard
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import parse
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from bflnode.node.sync.weak_subjectivity import SHORTEST_BOND_MS
from bflnode.node.testnets.demo import live_options
from bflnode.node.testnets.homes import local_parameters, make_testnet
from bflnode.node.testnets.task import task_settings
from bflnode.storage.blob_store import BlobStore
from tests.fl.train.rounds import run_round


@pytest.mark.slow
def test_the_seed_of_a_task_changes_its_training_by_more_than_rounding(tmp_path):
    home = make_testnet(tmp_path / "net", live_options()).homes[0]
    task = home.load_genesis().tasks[0].specification
    initial, shard = BlobStore(home.blobs).path(task.initial_model).read_bytes(), load_shard(home.shard)
    configs = [TrainingConfig(batch_size=task.batch_size, seed=seed, device="cpu") for seed in (1, 2)]
    network = architecture(task.architecture)
    sites = (SiteRound(network, shard.train, config, SiteTraining()) for config in configs)
    first, second = (run_round(site, parse(initial, network.table), shard.test).losses for site in sites)
    assert first != pytest.approx(second, abs=1e-4)


def test_a_chosen_batch_size_stays_and_a_single_task_keeps_the_default():
    assert task_settings(replace(live_options(), batch_size=16)).training.batch_size == 16
    assert task_settings(replace(live_options(), repeats=False)).training.batch_size == 64


def test_the_genesis_is_trusted_for_a_working_day_and_a_stopped_node_needs_no_trusted_block():
    unbonding_ms = local_parameters(live_options()).unbonding_ms
    assert trusting_period_ms(unbonding_ms) >= 8 * 3_600_000
    assert unbonding_ms < SHORTEST_BOND_MS
