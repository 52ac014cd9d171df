"""The other sites' joint model."""

import numpy as np

from bflnode.fl.aggregate.leave_one_out import Influence, lazy_leave_one_out, leave_one_out
from bflnode.fl.models.roles import TensorRoles
from bflnode.fl.tensors.arithmetic import CHUNK_ELEMENTS
from bflnode.fl.tensors.parts import assemble, part_of
from bflnode.fl.tensors.weights import serialize


def test_computed_part_by_part_it_has_the_same_bytes():
    generator = np.random.default_rng(1)
    shapes = {"body": (2, CHUNK_ELEMENTS + 3), "head": (3, CHUNK_ELEMENTS // 2), "scale": (), "variance": (4,)}
    models = [
        {name: generator.standard_normal(shape, np.float32) for name, shape in shapes.items()} | {"steps": np.array(at)}
        for at in range(3)
    ]
    rule = Influence(0.5, 1.25, (0.0, 1.0, 0.25)), TensorRoles(frozenset({"head"}), frozenset({"variance"}))

    lazy = lazy_leave_one_out(*models, *rule)

    expected = serialize(leave_one_out(*models, *rule))
    assert serialize(lazy) == assemble(lazy.table, lambda part: part_of(lazy, part)) == expected
