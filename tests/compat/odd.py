"""Chains whose models make the order of every sum visible in what they are aggregated to.

`freeze.py` runs this with the packages and tests of the version to be frozen. Sums of ordinary models in float64 are
the same in almost any order once they are rounded to float32. Here values of clients differ by many orders of magnitude
and some of them cancel each other out, so a rule that adds in another order gives other bytes.
"""

import sys
from itertools import product
from pathlib import Path

import numpy as np

from bflnode.consensus.chain.specification import Combination, Rule, Weighting
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tensors.weights import Tensor, parse, serialize
from tests.node import learning_chain
from tests.node.stored_homes import home_with, learning_keys

SMALLEST = architecture("mlp/1x2x2/2")

HUGE, ORDINARY = (30, 50), (0, 10)
"""Ranges of exponents of two: a sum of both in float64, which has 53 bits, keeps some bits of what is ordinary."""

TRAINED_ON = (10, 20, 30, 40)
"""Samples of the clients, which are their weights under `Weighting.SAMPLES`."""


class OddModels(learning_chain.LearningChain):
    """Four clients; what the decision layers of the first two add to a weighted sum is huge and cancels out."""

    def _train(self, slot: Slot, index: int) -> BlobId:
        tensors = dict(parse(SMALLEST.initial_weights(100 * slot.number + index), SMALLEST.table))
        is_weighted = self._specification.weighting is Weighting.SAMPLES
        for number, name in enumerate(sorted(tensors)):
            if name.startswith("decision"):
                tensors[name] = odd_values(tensors[name], number, index, is_weighted=is_weighted)
        model = serialize(tensors)
        blob = self.blobs.put(model)
        self._models[blob] = model
        return blob


def odd_values(like: Tensor, seed: int, index: int, *, is_weighted: bool) -> Tensor:
    """Values of one client."""
    if index == 1:
        opposite = -TRAINED_ON[0] / TRAINED_ON[1] if is_weighted else -1
        return (opposite * odd_values(like, seed, 0, is_weighted=is_weighted)).astype(np.float32)
    generator = np.random.default_rng([seed, index])
    exponents = generator.uniform(*(HUGE if index == 0 else ORDINARY), like.size)
    return (generator.normal(size=like.size) * 2.0**exponents).astype(np.float32).reshape(like.shape)


def main(folder: Path) -> None:
    """Make a home for each rule with each combination, and one with weights; one learning round each."""
    learning_chain.ARCHITECTURE, learning_chain.CLUSTERS = SMALLEST, 1
    settings = [(*both, Weighting.UNIFORM) for both in product(Rule, Combination)]
    for rule, combination, weighting in (*settings, (Rule.PAA, Combination.MEAN, Weighting.SAMPLES)):
        root = folder / f"{rule.name}-{combination.name}-{weighting.name}".lower().replace("_", "-")
        chain = OddModels(
            root / "data",
            rule=rule,
            combination=combination,
            weighting=weighting,
            step_permille=1000 if rule is Rule.PAA else 1250,
            declared_architecture=SMALLEST.id,
        )
        chain.register_all()
        chain.run_round()
        chain.store.close()
        home_with(root, chain.store.genesis, learning_keys()[0])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
