"""The home of a guest on another machine. As any invited home, it approves tasks manually and sandboxes recipes."""

from pathlib import Path

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.types import AccountId
from bflnode.fl.data.planted_groups import GUEST_SAMPLES, group_of, plant_groups
from bflnode.fl.data.samples import Shard, save_shard
from bflnode.fl.loaders.datasets import load_digits
from bflnode.fl.simulation.population import DIGITS_TEST_SHARE
from bflnode.node.task_profile import profile_of

from .demo import live_options
from .folder import SPARE_SHARDS
from .homes import samples_per_node


def follows_series(genesis: Genesis) -> bool:
    """Whether joining also approves later tasks: those that repeat the genesis task, unless that runs code."""
    series = [task for task in genesis.tasks if task.repeats]
    return bool(series) and not any(profile_of(task).needs_code_approval for task in series)


def has_demo_task(genesis: Genesis) -> bool:
    """Whether the testnet trains on the built-in digits, which every installation has."""
    return follows_series(genesis) and genesis.tasks[0].specification.name == live_options().dataset


def write_demo_data(shard_file: Path, test_file: Path, account: AccountId, earlier_guests: int, founders: int) -> str:
    """Write a guest's digits and the global test set, which repeat the host's partition. Returns their description.

    Guests take the spare shards in turn, so none has a digit of the host's nodes. Each draws its own training samples
    from its shard: two guests with the same samples would send the same update.
    """
    options = live_options(validators=founders)
    whole = load_digits(options.seed, DIGITS_TEST_SHARE)
    shards, shared = plant_groups(
        whole, options.nodes, SPARE_SHARDS, options.seed, node_samples=samples_per_node(options)
    )
    index = options.nodes + earlier_guests % SPARE_SHARDS
    (own,), _ = plant_groups(shards[index], 0, 1, int.from_bytes(account[:8], "big"))
    save_shard(shard_file, own)
    save_shard(test_file, Shard(shared, shared))
    return f"{GUEST_SAMPLES} {group_of(index)} digits"
