"""The default testnet's data."""

import numpy as np

from bflnode.fl.data.planted_groups import plant_groups
from bflnode.fl.simulation.population import load_data


def test_shards_are_disjoint_balanced_and_alternately_rotated():
    whole = load_data("digits", None)
    shards, shared = plant_groups(whole, nodes=4, spares=3, seed=1)
    upright = {
        np.rot90(image, -(index % 2), (1, 2)).tobytes()
        for index, shard in enumerate(shards)
        for image in (*shard.train.inputs, *shard.test.inputs)
    }
    known = {image.tobytes() for image in (*whole.train.inputs, *whole.test.inputs)}
    assert upright < known
    assert len(upright) + len(shared) == len(known)
    assert [set(shard.train.histogram()) for shard in shards] == [{6, 7}] * 4 + [{3}] * 3
