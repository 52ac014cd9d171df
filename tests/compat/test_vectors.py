"""Validators compute the same bytes as the release that recorded the vectors in `frozen/NUMBER/`.

A failure means that updated validators would reject valid rounds. Undo the change, even if it is algebraically equal,
or put it behind a new edition or analysis version. Never record a release's vectors again.
"""

import json
from functools import cache

import pytest

from bflnode.consensus.chain.sum_terms import LATEST_VERSION, Method
from bflnode.consensus.economy.shapley import TOLERANCE
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, PRIVATE_ANALYSES
from bflnode.fl.sums.task import MEAN

from .archives import FROZEN
from .vectors.models import APPROXIMATE, EXACT, WITH_RECIPE, compute
from .vectors.sums import completed_choices, digest, load_runs, replay

METHODS = sorted({method.name.lower() for method in Method} - {MEAN})


@cache
def recorded_runs():
    return [run for path in sorted(FROZEN.glob("*/sums.msgpack.xz")) for run in load_runs(path)]


@cache
def replayed(method):
    return [(run, list(replay(run))) for run in recorded_runs() if run.task.method == method]


@cache
def recorded_cases():
    return [case for path in sorted(FROZEN.glob("*/models.json")) for case in json.loads(path.read_text()).items()]


@pytest.mark.parametrize("method", METHODS)
def test_every_round_on_sums_gives_the_released_bytes(method):
    changed = [
        f"round {run.start.number + index} of {run.name}"
        for run, results in replayed(method)
        for index, result in enumerate(results)
        if digest(result) != run.digests[index]
    ]

    assert replayed(method), "record vectors for it: see docs/internals/compatibility.md"
    assert changed == []


def test_every_analysis_and_option_has_vectors_from_its_first_round_to_its_result():
    needed = {"newton", "private newton", "trees", "trees, version 2", "private class_means", "private gam"}
    needed |= {f"private {name}, version {LATEST_VERSION}" for name in PRIVATE_ANALYSES}
    for name, kind in ANALYSIS_KINDS.items():
        needed |= {f"{name}, version {LATEST_VERSION}", *(f"{name} with {option}" for option in kind.options)}

    for method in METHODS:
        for run, results in replayed(method):
            needed -= completed_choices(run, results[-1])

    assert needed == set(), "record vectors for them: see docs/internals/compatibility.md"


CASES = sorted({*EXACT, *APPROXIMATE, *dict(recorded_cases())})


@pytest.mark.parametrize("case", [pytest.param(one, marks=[pytest.mark.slow] * (one in WITH_RECIPE)) for one in CASES])
def test_a_job_on_models_gives_the_released_result(case):
    releases, found = [values for name, values in recorded_cases() if name == case], compute(case)
    tolerance = 1 if case.startswith("similarities") else TOLERANCE

    assert releases, "record vectors for it: see docs/internals/compatibility.md"
    for expected in releases:
        assert found == (expected if case in EXACT else pytest.approx(expected, abs=tolerance))
