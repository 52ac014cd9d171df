"""Random schedules on the real machine, ledger, mempool and signer's log.

python -m tests.simulation --replay 42       runs one schedule again and prints what happens
python -m tests.simulation --seeds 10000     runs many
"""

import os
import subprocess
import sys

import pytest

from .schedule import Style, simulate

SEEDS = 20
"""Schedules in an ordinary run; `make simulate` plays ten thousand."""

GROUP = 5
"""Schedules in one test case, so that a failure comes early and the list of tests stays short."""


@pytest.mark.parametrize("first", range(0, SEEDS, GROUP))
@pytest.mark.slow
def test_no_schedule_breaks_a_rule(first: int) -> None:
    for seed in range(first, first + GROUP):
        try:
            simulate(seed)
        except AssertionError as error:
            pytest.fail(f"{type(error).__name__}: {error}\n  python -m tests.simulation --replay {seed}")


@pytest.mark.slow
def test_a_run_depends_on_its_seed_alone() -> None:
    """Not on the order of sets, which is another one in each process."""
    seeds = range(len(Style))
    program = f"from tests.simulation.schedule import simulate\nfor seed in {seeds!r}: print(simulate(seed))"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONHASHSEED": "1"}
    run = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    here = [simulate(seed) for seed in seeds]
    assert run.stdout == "".join(f"{report}\n" for report in here)
    assert len({report.digest for report in here}) == len(seeds)
