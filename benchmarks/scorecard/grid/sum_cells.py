"""The grid's tasks on sums: one faulty site, or honest sites in situations that strain the bound."""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from zlib import crc32

import numpy as np

from bflnode.consensus.chain.task import Exclusion
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.sums import ring
from bflnode.node.privacy.gate import MIN_ROUND_SHARE

from .sum_sites import EMBEDDINGS, TABLES, Consortium, draw, reversed_outcome, sampled
from .sum_task import BOUNDED, Memo, Setup, Site, SumRun, honest_sites, task_settings, with_training_rows

Row = dict[str, str | float]

SCALES = {"x100": 100.0, "negated": -1.0, "x2": 2.0, "x3": 3.0, "x100+count": 100.0}
FAULTS = ("absent", "x100", "garbage", "huge", "variance", "negated", "x2", "x3", "x100+count", "reversed")
EXACT_FAULTS = ("x100", "huge", "negated", "reversed")
"""Those of the kinds without noise."""

GARBAGE_DEVIATION, HUGE_VALUE, FALSE_VARIANCE = 1e4, 1e6, 1e9
MIN_NEGATED_ROWS = 500

DATA = {
    "linear": tuple(TABLES),
    "gam": tuple(TABLES),
    "head": tuple(EMBEDDINGS),
    "trees": tuple(TABLES),
    "exact-newton": tuple(TABLES),
    "logistic": ("votes", "hotels"),  # it needs two classes, and one row per person
}

SITUATIONS = ("ordinary", "dominant", "tiny", "many-rows", "copies", "late", "crashes", "withdrawal")
EPSILONS = (0.5, 1.0, 2.0, 4.0, 8.0, 16.0)
MASKS = ("none", "none", "own-noise", "shared-noise")
"""Half of the honest tasks have no masks, since a single vector is tested more strictly than a total."""

TINY_PERSONS, MANY_ROWS = 20, 25


def faulty_site(site: Site, fault: str, rounds: Collection[int], consortium: Consortium, seed: int) -> Site:
    """The site with this fault in these rounds. A false count is registered for the whole task."""
    if fault == "absent":
        return replace(site, rounds=set(range(1, 256)) - set(rounds))
    if fault == "reversed":
        return with_training_rows(site, partial(reversed_outcome, schema=consortium.schema), rounds)
    if fault in SCALES:
        factor = round(SCALES[fault]) if fault.endswith("+count") else 1
        return replace(site, scale=lambda number: SCALES[fault] if number in rounds else 1.0, count_factor=factor)

    def damage(number: int, words: ring.Words, used: np.ndarray) -> ring.Words:
        return damaged(words, used, fault, np.random.default_rng((seed, number))) if number in rounds else words

    return replace(site, damage=damage)


def damaged(words: ring.Words, used: np.ndarray, fault: str, generator: np.random.Generator) -> ring.Words:
    """The vector with `garbage`, one `huge` value or a false `variance`. It still passes the check of its format."""
    own = ring.total([words.tobytes()], len(words) - ring.TRAILER_WORDS)
    if fault == "garbage":
        own.values[used] = generator.normal(0, GARBAGE_DEVIATION, len(used))
    elif fault == "huge":
        own.values[generator.choice(used)] = HUGE_VALUE
    return ring.encode(own.values, FALSE_VARIANCE if fault == "variance" else own.noise_variance)


class Comparison:
    """Faulty tasks of one kind, dataset and seed, each paired with the same task without the fault."""

    def __init__(self, folder: Path, kind: str, data: str, seed: int) -> None:
        self.consortium, self._data, self._memo = draw(folder, data, seed), data, Memo()
        self._honest = honest_sites(self.consortium)
        self.setup = Setup(kind, seed, "none" if kind in BOUNDED else "own-noise")
        self._reference = SumRun(self.setup, self.consortium, self._honest, self._memo).play()

    def row(self, setup: Setup, position: int, fault: str, duration: str) -> Row:
        """Masks with each site's own noise change no sum, so all cells share one fault-free run."""
        rounds = range(1, len(self._reference.settled) + 1)
        if duration == "one":
            generator = np.random.default_rng((setup.seed, crc32(self._data.encode())))
            rounds = range(first := int(generator.choice(rounds)), first + 1)
        elif setup.kind not in BOUNDED:
            rounds = range(1, 256)  # a fault can prolong an analysis
        site = faulty_site(self._honest[position], fault, rounds, self.consortium, setup.seed)
        run = SumRun(setup, self.consortium, self._honest | {position: site}, self._memo).play()
        is_masked = setup.masks != "none" and setup.kind in BOUNDED
        return {
            "kind": f"{setup.kind}-masked" if is_masked else setup.kind,
            "sites": "natural" if self._data in TABLES else "equal",
            "fault": fault,
            "rounds": duration,
            "data": self._data,
            "seed": setup.seed,
            "loss": self._reference.points() - run.points(),
            **_consequences(run, position, rounds),
            "faulty_rows": len(self.consortium.sites[position].train),
            "first_round": rounds[0],
        }


def _consequences(run: SumRun, position: int, rounds: Collection[int]) -> Row:
    """Pay is that of the fault's rounds. A faulty vector also counts as left out if its masked total is rejected."""
    pay = np.zeros(len(run.chain.participants()))
    counts = dict.fromkeys(("honest_left_out", "honest_updates", "faulty_left_out", "faulty_updates"), 0)
    for settled in run.settled:
        total = settled.aggregation and settled.aggregation.total
        for client in settled.clients:
            site, is_left_out = run.chain.number_of(client.account), client.exclusion is Exclusion.OVERSIZED
            pay[site] += client.gross * (settled.slot.number in rounds)
            if client.revealed is not None and site != position:
                counts["honest_updates"] += 1
                counts["honest_left_out"] += is_left_out
            elif client.revealed is not None and settled.slot.number in rounds:
                counts["faulty_updates"] += 1
                counts["faulty_left_out"] += is_left_out or bool(total and not total.is_accepted)
    return {"faulty_pay": pay[position] / np.delete(pay, position).mean(), **counts}


def fault_rows(folder: Path, kind: str, data: str, seed: int) -> Iterator[Row]:
    """By the seed, the faulty site is the largest, a middle one or the smallest."""
    comparison = Comparison(folder, kind, data, seed)
    position = (len(comparison.consortium.sites) - 1) * (seed % 3) // 2
    if kind not in BOUNDED:
        yield from (comparison.row(comparison.setup, position, fault, "all") for fault in EXACT_FAULTS)
        return
    for masks, fault, duration in product(("none", "own-noise"), FAULTS, ("all", "one")):
        if fault != "absent" or masks == "none":
            yield comparison.row(replace(comparison.setup, masks=masks), position, fault, duration)


def negated_rows(folder: Path, kind: str, data: str, seed: int) -> Iterator[Row]:
    """Each site with enough rows in turn negates its sums in all rounds."""
    comparison = Comparison(folder, kind, data, seed)
    for position, shard in enumerate(comparison.consortium.sites):
        if len(shard.train) >= MIN_NEGATED_ROWS:
            yield comparison.row(comparison.setup, position, "negated", "all")


def honest_rows(folder: Path, kind: str, data: str, seed: int) -> Iterator[Row]:
    """A task in each situation, with random epsilon and masks, and its measurements' largest shares of their limits."""
    consortium = draw(folder, data, seed)
    for index, situation in enumerate(SITUATIONS):
        generator = np.random.default_rng((seed, index, crc32(f"{kind} {data}".encode())))
        masks, epsilon = str(generator.choice(MASKS)), float(generator.choice(EPSILONS))
        if situation in ("late", "withdrawal") and len(consortium.sites) <= 3:
            masks = "none"  # masks need three sites in every round
        setup, sites = Setup(kind, int(generator.integers(2**32)), masks, epsilon), honest_sites(consortium)
        sites = _in_situation(sites, situation, task_settings(setup, consortium, len(sites)).rounds, generator)
        run = SumRun(setup, consortium, sites, Memo()).play()
        verdicts = run.verdicts()
        yield {
            "kind": kind,
            "data": data,
            "seed": seed,
            "situation": situation,
            "masks": masks,
            "epsilon": epsilon,
            "is_done": int(run.chain.is_done),
            "verdicts": len(verdicts),
            "left_out": sum(not one.is_accepted for one in verdicts),
            "norm": max(one.norm / one.maximum for one in verdicts),
            "noise": max(one.sums.noise / one.max_noise for one in verdicts),
            "deficit": max(one.sums.deficit / one.max_deficit for one in verdicts),
        }


def _in_situation(
    sites: Mapping[int, Site], situation: str, rounds: int, generator: np.random.Generator
) -> Mapping[int, Site]:
    def changed(change: Callable[[LabelledData], LabelledData], spared: int = -1) -> dict[int, Site]:
        return {at: site if at == spared else with_training_rows(site, change) for at, site in sites.items()}

    def tiny(data: LabelledData) -> LabelledData:
        return sampled(data, generator.integers(1, TINY_PERSONS + 1) / unit_count(data), generator)

    event_round = int(generator.integers(2, rounds + 1))
    chosen, other = map(int, generator.permutation(len(sites))[:2])
    match situation:
        case "dominant":
            return changed(lambda data: sampled(data, 0.05, generator), spared=0)
        case "tiny":
            return changed(tiny)
        case "many-rows":
            return changed(lambda data: replace(data, units=np.arange(len(data), dtype=np.uint64) // MANY_ROWS))
        case "copies":  # all persons' shares point the same way, which gives the longest vector
            return changed(lambda data: replace(data.take(np.zeros(len(data), int)), units=None))
        case "late":
            return {**sites, chosen: replace(sites[chosen], rounds=range(event_round, rounds + 1), is_late=True)}
        case "crashes":
            factors = np.minimum(MIN_ROUND_SHARE ** -generator.uniform(0, 2, len(sites)), 1 / MIN_ROUND_SHARE)
            return {
                at: replace(site, variance_factor=lambda number, at=at: factors[at] if number >= event_round - 1 else 1)
                for at, site in sites.items()
            }
        case "withdrawal":
            share, later = generator.uniform(0, 0.9), range(event_round, rounds + 1)
            shrinking = with_training_rows(sites[chosen], lambda data: sampled(data, share, generator), later)
            return {**sites, chosen: shrinking, other: replace(sites[other], rounds=range(1, event_round), leaves=True)}
    return sites
