"""The rule file of `benchmarks.free_riders`: the sites that it needs beside the built-in attack `replay`."""

from dataclasses import replace

import numpy as np

from bflnode.fl.data.samples import Shard
from bflnode.fl.tensors.weights import Tensors
from bflnode.methods import Attack, AttackInput

NOISE = 1e-5
"""The standard deviation of each weight's noise: far below an update, and enough to pass copy detection."""


class OnlyNoise(Attack):
    """Returns the received model with a little noise."""

    name = "only-noise"

    def send(self, seen: AttackInput) -> Tensors:
        return seen.own.with_delta(np.random.default_rng(seen.seed).normal(0, NOISE, len(seen.own.delta)))


class Rotated(Attack):
    """No attack: an honest site whose images are rotated by 90 degrees."""

    name = "rotated"

    def poisoned(self, shard: Shard) -> Shard:
        inputs = np.rot90(shard.train.inputs, axes=(-2, -1)).copy()
        return replace(shard, train=replace(shard.train, inputs=inputs))
