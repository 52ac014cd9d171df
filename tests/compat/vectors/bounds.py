"""Test vectors of edition 12: the bound on private sums, and the clip near the median. `models` lists the cases."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from pathlib import Path

import numpy as np

from bflnode.consensus.chain.screen_records import ScreenContext, SiteContext, SumMeasurement
from bflnode.consensus.chain.terms import NO_BLOB
from bflnode.consensus.chain.transaction import SumOutcome
from bflnode.consensus.rounds.screening.sum_bounds import judge_sums
from bflnode.consensus.rounds.screening.verdicts import screen_updates
from bflnode.fl.engines import engine_for
from bflnode.fl.sums.engine import RoundStart
from bflnode.fl.sums.screening import measure
from tests.consensus.rounds.screening import test_sum_bounds as ledger

from .inputs import integers, uneven
from .screening import _sketch, _verdicts
from .sums import load_runs, replay

FROZEN = Path(__file__).parents[1] / "frozen"
METHODS = ("newton", "class_means", "gam")


def sum_measurements(_folder: object = None) -> Iterator[bytes]:
    """For each method, the measurements of the private rounds that formats 5 and 11 recorded, and of faults in them."""
    runs = [run for number in (5, 11) for run in load_runs(FROZEN / f"{number}/sums.msgpack.xz")]
    for method in METHODS:
        found = []
        for run in (run for run in runs if run.task.method == method and run.task.is_private):
            engine, start = engine_for(run.task), run.start
            for total, result in zip(run.totals, replay(run), strict=True):
                if result is None:
                    break
                vectors = (total.values, -total.values, uneven("fault", engine.length) / 2**20)
                found += [tuple(measure(engine, start, replace(total, values=values))) for values in vectors]
                start = RoundStart(start.number + 1, result.model, result.state)
        assert found, method
        yield repr(found).encode()


def sum_limits(_folder: object = None) -> Iterator[bytes]:
    """The limits and verdicts of sites of all sizes, alone and under masks."""
    counts = (10, 480, 2**15 - 1, 2**15, 10**7, 2**40)
    sites = tuple(SiteContext(position, count, NO_BLOB) for position, count in enumerate(counts))
    for epsilon_milli, is_masked in product((1, 500, 2_000, 100_000), (False, True)):
        context = ScreenContext(
            sites[:3] if is_masked else sites, sums_epsilon_milli=epsilon_milli, is_masked=is_masked
        )
        found = []
        for case in range(40):
            sizes = np.abs(integers(f"{case}", 5, 2**30)) >> np.abs(integers(f"{case} shift", 5, 22))
            verdicts = judge_sums(context, [SumMeasurement(*sizes.tolist())] * (1 if is_masked else len(sites)))
            found += [(one.limit, one.maximum, one.max_noise, one.max_deficit, one.is_oversized) for one in verdicts]
        yield repr(found).encode()


def pay_of_screened_sums(_folder: object = None) -> Iterator[bytes]:
    """Each round's exclusions, round points and balances. A letter per site; x is an impossible vector."""
    for terms, history in product((ledger.PLAIN, ledger.VALUED), ("x... x... x... ... xx.", "xx.. xxxx .... ...x")):
        harness, rounds = ledger.started(terms, edition=12, rounds=6), []
        for letters in history.split():
            measured = [ledger.HUGE if letter == "x" else ledger.POSSIBLE for letter in letters]
            settled = ledger.play(harness, measured, SumOutcome.CONTINUES if "." in letters else SumOutcome.SPOILT)
            sites = [(harness.participant(actor).reputation, harness.balance(actor)) for actor in range(4)]
            rounds.append(([int(client.exclusion) for client in settled.clients], settled.aggregation.centroids, sites))
        yield repr(rounds).encode()


def median_clip(_folder: object = None) -> Iterator[bytes]:
    """The limits for unequal norms and counts, and whether a long update ends a confirmed episode of opposition."""
    sketch = _sketch(integers("direction", 128, 7))
    for count in (3, 4, 9):
        found = []
        for case in range(60):
            norms = (np.abs(integers(f"{count} {case}", count, 999)) * (1 + np.arange(count) % 3)).tolist()
            samples = (10 + np.abs(integers(f"{count} {case} samples", count, 40)) ** 2).tolist()
            sites = [SiteContext(position, one, NO_BLOB) for position, one in enumerate(samples)]
            sites[0] = replace(sites[0], sketch=sketch, is_opposed=True, is_confirmed=True)
            context = ScreenContext(tuple(sites), 40 * case, screens_mistakes=True, clips_near_median=True)
            updates = screen_updates(context, norms, [5000] * count, (), [sketch] * count)
            found.append(repr([(one.limit, one.maximum) for one in updates]).encode() + _verdicts(updates))
        yield b"".join(found)
