"""The defaults of `bflnode testnet run` and `testnet up`: sites that each have too few digits to learn well alone."""

from collections.abc import Collection
from dataclasses import replace

from bflnode.fl.data.planted_groups import group_of
from bflnode.node.tasks.task_file import DEFAULTS

from .folder import TestnetOptions

TRAINING_SAMPLES = 240
"""Thirty per shard, spares included. With all digits, a site alone is as accurate as the federation."""

EPOCHS = {"paa": 100, "prior-rows": 30}
"""Local epochs by strategy. A site's samples are one batch, so the 5 epochs of BFLN's table 1 would give a task only 25
steps. PAA has no momentum, and needs more. The learning rate stays the table's: higher ones weaken the baseline."""

COMPATIBLE_OPTIONS = frozenset(
    {"rounds", "seed", "faulty", "screen", "pay", "reward", "election", "control", "base_port"}
    | {"rule", "probe_mode", "tasks"}
)
"""Options and task settings that say nothing about the data, the model, local training or the network's size."""

MAX_TASKS = 8
"""Each task with Shapley pay takes its own validation samples from the 1,797 digits."""

LIVE_VALIDATORS = 4
"""The fewest that tolerate one stopped validator."""

LIVE_ROUNDS = 20
"""Rounds per task. Accuracy has levelled off by then, and reputation scores change only when a task ends."""

LIVE_BLOCK_INTERVAL_MS = 400
"""A round takes five blocks: slow enough to watch, and fast enough that a guest sees two tasks in two minutes."""

LIVE_REGISTRATION_S = 15
"""How long a new task waits for a node that has stopped at the end of the previous one."""

FUNDED_TASKS = 10_000_000
"""Repetitions that the admission pool can pay for: more than ten years."""


def live_options(rule: str = DEFAULTS.rule, election: str = DEFAULTS.election) -> TestnetOptions:
    """The testnet that `testnet up` creates: successive tasks on two planted groups of sites."""
    return TestnetOptions(
        validators=LIVE_VALIDATORS,
        rounds=LIVE_ROUNDS,
        alpha=0.0,
        rule=rule,
        consensus=election,
        epochs=DEFAULTS.training.epochs if rule == DEFAULTS.rule else EPOCHS.get(rule, DEFAULTS.training.epochs),
        agreed={"times": {"registration": LIVE_REGISTRATION_S}},
        is_live=True,
        repeats=True,
        has_planted_groups=True,
    )


def founders_in(group: str, nodes: int) -> list[str]:
    """The names of a group's founding nodes."""
    return [f"node{index}" for index in range(nodes) if group_of(index) == group]


def with_demo_defaults(options: TestnetOptions, given: Collection[str]) -> TestnetOptions:
    """The demo's planted groups and epochs, unless the user has given an option that describes another study."""
    if not COMPATIBLE_OPTIONS.issuperset(given):
        return options
    epochs = EPOCHS.get(options.agreed.get("rule", options.rule), options.epochs)
    return replace(options, has_planted_groups=True, samples=TRAINING_SAMPLES, alpha=0.0, epochs=epochs)
