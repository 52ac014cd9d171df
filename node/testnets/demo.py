"""The defaults of `bflnode testnet run` and `testnet up`: sites that each have too few digits to learn well alone."""

from collections.abc import Collection
from dataclasses import replace

from bflnode.fl.data.planted_groups import group_of

from .folder import TestnetOptions

TRAINING_SAMPLES = 240
"""Thirty per shard, spares included. With all digits, a site alone is as accurate as the federation."""

TEST_SHARE = 0.86
"""Nearly all other digits are test data, so that each site has about 60 for a meaningful accuracy."""

ALPHA = 1.0
"""A mild label skew: with a strong one, a site has so few classes that it needs no partners."""

LEARNING_RATE_MICRO = 10_000
"""Five rounds on thirty samples are only 100 steps, so the demo raises the learning rate."""

COMPATIBLE_OPTIONS = frozenset(
    {"rounds", "seed", "faulty", "screen", "pay", "reward", "election", "control", "base_port"}
)
"""Options and task settings that say nothing about the data, the model, its training or the network's size."""

LIVE_VALIDATORS = 4
"""The fewest that tolerate one stopped validator."""

LIVE_ROUNDS = 20
"""Rounds per task. Accuracy has levelled off by then, and reputation scores change only when a task ends."""

LIVE_BLOCK_INTERVAL_MS = 400
"""A round takes five blocks: slow enough to watch, and fast enough that a guest sees two tasks in two minutes."""

LIVE_REGISTRATION_S = 15
"""How long a new task waits for a node that has stopped at the end of the previous one."""

LIVE_DISK_MB_PER_HOUR = 150
"""All four homes together, at 1,600 rounds per hour; from `benchmarks.memory_growth --testnet`."""

FUNDED_TASKS = 10_000_000
"""Repetitions that the admission pool can pay for: more than ten years."""


def live_options() -> TestnetOptions:
    """The testnet that `testnet up` creates: successive tasks on two planted groups of sites."""
    return TestnetOptions(
        validators=LIVE_VALIDATORS,
        rounds=LIVE_ROUNDS,
        alpha=0.0,
        agreed={"times": {"registration": LIVE_REGISTRATION_S}},
        is_live=True,
        repeats=True,
        has_planted_groups=True,
    )


def founders_in(group: str, nodes: int) -> list[str]:
    """The names of a group's founding nodes."""
    return [f"node{index}" for index in range(nodes) if group_of(index) == group]


def with_demo_defaults(options: TestnetOptions, given: Collection[str]) -> TestnetOptions:
    """The demo's data and learning rate, unless the user has given an option that describes another study."""
    if not COMPATIBLE_OPTIONS.issuperset(given):
        return options
    return replace(
        options, samples=TRAINING_SAMPLES, test_share=TEST_SHARE, alpha=ALPHA, learning_rate_micro=LEARNING_RATE_MICRO
    )
