"""A few schedules of the masking simulator; `python -m tests.simulation.masking` runs thousands."""

import pytest

from .masking import ExposureError, run_schedule


@pytest.mark.parametrize("seed", range(3))
async def test_no_schedule_exposes_an_update(seed):
    assert (await run_schedule(seed))["readable sums"] > 0


@pytest.mark.parametrize(
    ("mutant", "seed", "exposure"),
    [
        ("no-holding-back", 1, "two sums of one round"),
        ("no-cohort-pinning", 0, "different cohorts"),
        ("no-data-pinning", 0, "different rows"),
    ],
)
async def test_each_missing_rule_is_noticed(mutant, seed, exposure):
    with pytest.raises(ExposureError, match=exposure):
        await run_schedule(seed, mutant)
