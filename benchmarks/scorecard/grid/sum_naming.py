"""Measures how often the comparison of the sites names a site with a reversed outcome, and how often an honest one."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from zlib import crc32

import numpy as np

from bflnode.node.findings.disagreement import MIN_SITES, named_index

from .sum_cells import Row
from .sum_sites import draw, reversed_outcome
from .sum_task import Memo, Setup, SumRun, honest_sites, with_training_rows

COMPARED_ROUND = {"gam": 2, "linear": 1}

REVERSED = (False, False, False, True, True)
"""The tasks of one seed and set of sites. A rate of false alarms needs more runs."""


def naming_rows(folder: Path, kind: str, data: str, seed: int) -> Iterator[Row]:
    """Tasks of all sites, and of three random ones. Each task has its own noise, and a random site is reversed."""
    consortium, memo = draw(folder, data, seed), Memo()
    honest, generator = honest_sites(consortium), np.random.default_rng((seed, crc32(data.encode())))
    for group, size in (("all", len(honest)), ("three", MIN_SITES)):
        for is_reversed in REVERSED:
            chosen = generator.permutation(len(honest))[:size]
            sites = {number: honest[position] for number, position in enumerate(chosen)}
            if is_reversed:
                sites[0] = with_training_rows(sites[0], partial(reversed_outcome, schema=consortium.schema))
            run = SumRun(Setup(kind, int(generator.integers(2**32))), consortium, sites, memo)
            found = run.play(COMPARED_ROUND[kind]).agreements()
            index = named_index(list(found.values()))
            yield {
                "kind": kind,
                "data": data,
                "seed": seed,
                "sites": group,
                "reversed_rows": len(sites[0].shard(1).train) * is_reversed,
                "named": "none"
                if index is None
                else "reversed"
                if is_reversed and list(found)[index] == 0
                else "honest",
                "lowest": min(found.values()),
            }
