"""`python -m tests.simulation.masking`: random schedules of faults against secure aggregation.

Sites drop out, send late, act on old blocks, restart, lose their disks, restore backups and withdraw patients. The
observer keeps every byte that any site has served, and colludes with site 0, whose updates it knows without a release.
A seed fixes the schedule; keys and noise come from the operating system, as in a node.
"""

import argparse
import logging
import random
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack
from dataclasses import replace
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import numpy as np
import trio

from bflnode.consensus.chain.sum_terms import Method
from bflnode.consensus.rounds import phases as learning_round
from bflnode.fl.sums import ring
from bflnode.node.duties.client import ClientDuties
from bflnode.node.privacy.accounting import budget
from bflnode.node.privacy.disclosure import cohorts, exact
from bflnode.node.privacy.ledger import Approval, Event
from bflnode.node.privacy.outputs import masking
from tests.consensus.economy.contract_harness import cancel

from .masking_world import Site, World

MAX_STEPS = 40
"""Phases after which the requester cancels a task."""

SCENARIOS = {
    "no noise": ({"privacy": "optional"}, [{}]),
    "local noise": ({}, [{"epsilon": 2}]),
    "shared noise": ({"trusts_all": True}, [{"epsilon": 2, "shares_noise": True}]),
    "two analyses": ({"exact": True}, [{"method": Method.DESCRIBE}] * 2),
}
"""The sites' policy and the tasks. Seeds take turns."""

ACCIDENTS = (Site.restart, Site.back_up, Site.back_up, Site.restore, Site.lose_disk, Site.withdraw_patient)

_mask = ClientDuties.mask


async def _mask_and_serve(work, duty):
    body = await _mask(work, duty)
    work._tools.blobs.put_file(work._steps._masking._path(duty.slot, ".masked"))
    return body


def _nothing(*_):
    return ()


_NO_CHAIN_PINS = (learning_round, "pin_cohort", _nothing)

MUTANTS = {
    "no-holding-back": [(ClientDuties, "mask", _mask_and_serve)],
    "no-cohort-pinning": [_NO_CHAIN_PINS, (cohorts, "released_cohort", _nothing)],
    "no-data-pinning": [(cohorts, "has_registered_content", lambda *_: True)],
    "no-pinning-across-tasks": [(exact, "other_analyses", _nothing)],
    "no-masks": [(masking, "masked", lambda words, *_: words.tobytes())],
    "colluders-noise-counted": [(masking, "variance_share", lambda _, common, honest, **__: common / (honest + 1))],
    "no-recovery": [(budget, "missing_rounds", _nothing)],
}
"""Defects that the observer must notice."""

VARIANTS = {"none": [], "only-clients-pin": [_NO_CHAIN_PINS], **MUTANTS}


class ExposureError(AssertionError):
    """The observer has learnt more than the guarantee allows."""


async def run_schedule(seed, variant="none"):
    """Play one schedule and check it; returns counts of what happened."""
    draw, counts = random.Random(seed), Counter()
    policy, tasks = list(SCENARIOS.values())[seed % len(SCENARIOS)]
    with TemporaryDirectory(prefix="bflmask-") as folder, ExitStack() as patches:
        for change in VARIANTS[variant]:
            patches.enter_context(patch.object(*change))
        world, rate = World(Path(folder), draw.choice((4, 5)), **policy), draw.choice((0.005, 0.02, 0.04))
        for site in world.sites:
            site.back_up()
        for task in tasks:
            world.publish(**task)
            await _play(world, draw, rate, counts)
            counts[f"tasks {world.chain.task.status.name.lower()}"] += 1
        counts["readable sums"] += _check(world)
    return counts


async def _play(world, draw, rate, counts):
    late, lagging, away_until = [], [], Counter()
    for step in range(MAX_STEPS):
        if not world.is_open:
            break
        sent, late = late, []
        if lagging and draw.random() < 0.5:
            site, duty, context = lagging.pop(0)
            sent.append(await site.do(duty, context))
        for site in world.sites:
            if draw.random() < 2 * rate:
                accident = draw.choice(ACCIDENTS)
                counts[accident.__name__] += 1
                accident(site)
            _keep_consent(site)
            for duty in site.duties() if away_until[site.actor] <= step else ():
                [fate] = draw.choices(("drop-out", "late", "lagging", "on time"), (rate, rate, rate, 1 - 3 * rate))
                counts[fate] += 1
                if fate == "drop-out":
                    away_until[site.actor] = step + draw.choice((1, 3, 8))
                elif fate == "lagging":
                    lagging.append((site, duty, site.context()))
                else:
                    (late if fate == "late" else sent).append(await site.do(duty))
        world.advance(sent)
    for site, duty, context in lagging:
        await site.do(duty, context)
    if world.is_open:
        cancel(world.chain, 0)
        await world.play()


def _keep_consent(site):
    """Owners consent to Newton's exact sums, again after a lost ledger, so that only the pins protect them."""
    task, ledger = site.task, site.gate.ledger
    if task.has_exact_sums and not task.is_analysis and not any(one.is_exact for one in ledger.entries(task.key)):
        entry = site.gate.store.describe(Event.APPROVED, "shard")
        with ledger.locked():
            ledger.append(replace(entry, task=task.key, approval=Approval.MANUAL, is_exact=True))


def _check(world):
    """Raise `ExposureError`, or return the number of readable sums."""
    sums = _readable_sums(world)
    if len({(duty.slot.task, duty.slot.number) for duty, _ in sums}) < len(sums):
        raise ExposureError("two sums of one round are readable")
    if any(len(duty.cohort) < duty.terms.sums.min_cohort for duty, _ in sums):
        raise ExposureError("a cohort is too small")
    if world.chain.task.terms.epsilon_milli:
        _check_accounting(world, sums)
    elif len({frozenset(blobs.keys() - {world.sites[0]}) for _, blobs in sums}) > 1:
        raise ExposureError("exact sums over different cohorts are readable")
    else:
        _check_data(world, sums)
    return len(sums)


def _readable_sums(world):
    """Each duty whose cohort has served everything but the colluder's update, with the served blobs by site."""
    attempts = defaultdict(dict)
    for blob, data in world.served.items():
        if blob not in world.masked or data[-8:] == bytes(8):
            raise ExposureError("an update without masks was served")
        site, duty = world.masked[blob]
        if attempts[duty].setdefault(site, data) != data:
            raise ExposureError("two updates have the same masks")
    return [
        (duty, blobs)
        for duty, blobs in attempts.items()
        if {one.account for one in duty.cohort} <= {site.account for site in (*blobs, world.sites[0])}
    ]


def _total(duty, blobs):
    """The sum; None if the colluder kept its update."""
    length = duty.terms.sums.update_bytes // 8 - ring.TRAILER_WORDS
    return ring.total(blobs.values(), length) if len(blobs) == len(duty.cohort) else None


def _check_data(world, sums):
    """One version of each site's dataset must explain all exact sums, to the bit."""
    possible = {}
    for duty, blobs in sums:
        total, versions = _total(duty, blobs), defaultdict(set)
        for choice in product(*(site.computed[duty.slot.task, duty.slot.number] for site in blobs)):
            plain = sum(np.rint(statistic.values * ring.GRID) for _, statistic in choice) / ring.GRID
            if total is None or np.array_equal(plain, total.values):
                for site, (version, _) in zip(blobs, choice, strict=True):
                    versions[site].add(version)
        assert versions, "the masks do not cancel"
        for site, found in versions.items():
            possible[site] = possible.get(site, found) & found
    if not all(found for site, found in possible.items() if site is not world.sites[0]):
        raise ExposureError("exact sums over different rows are readable")


def _check_accounting(world, sums):
    """Each site's ledger covers its privacy loss, as the noise in the sums gives it, within the task's epsilon."""
    for site in world.sites[1:]:
        task, loss, worst = site.task, 0.0, 0.0
        for duty, blobs in sums:
            if site in blobs and (total := _total(duty, blobs)):
                own = total.noise_variance / total.sites  # the sites are equal
                loss += 1 / (own * (total.sites - task.sums.colluders if task.sums.shares_noise else 1))
                worst += 1 / own
        spent = budget.balance(site.gate.store, site.context(), "").spent
        shared = budget.shared_cost(task, site.gate.ledger.entries(task.key))
        if loss > min(spent, task.cost(0).models) * budget.TOLERANCE or worst > (spent + shared) * budget.TOLERANCE:
            raise ExposureError("the privacy loss exceeds the accounted one")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.masking", description=__doc__)
    parser.add_argument("--schedules", type=int, default=2000, help="number of schedules (default 2000)")
    parser.add_argument("--seed", type=int, default=0, help="seed of the first schedule (default 0)")
    parser.add_argument("--variant", choices=VARIANTS, default="none", help="run with a rule switched off")
    options, counts = parser.parse_args(), Counter()
    logging.disable(logging.WARNING)
    for done, seed in enumerate(range(options.seed, options.seed + options.schedules), 1):
        try:
            counts += trio.run(run_schedule, seed, options.variant)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        if done % 100 == 0 or done == options.schedules:
            print(f"{done} schedules, no exposure: {dict(sorted(counts.items()))}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
