"""A small seeded run of the empirical privacy audit."""

from statistics import NormalDist

import pytest

from benchmarks.privacy_audit import Fault, audit, mu_lower_bound

EPSILON = 6
"""Large, so that few trials separate the faults from the promise."""


@pytest.mark.parametrize("has_units", [False, True])
def test_the_attack_learns_something_but_no_more_than_is_promised(has_units: bool) -> None:
    found = audit(Fault.NONE, epsilon=EPSILON, trials=40, seed=0, has_units=has_units)

    assert found.violations == []
    assert found.lower_bounds["models"] > 0


@pytest.mark.parametrize(
    ("fault", "tests"),
    [
        (Fault.RELEASED, {"count", "models"}),
        (Fault.QUARTERED_NOISE, {"models"}),
        (Fault.REUSED_NOISE, {"difference"}),
        (Fault.IGNORED_UNITS, {"models"}),
    ],
)
def test_a_planted_fault_is_caught(fault: Fault, tests: set[str]) -> None:
    epsilon = 4 if fault is Fault.RELEASED else EPSILON  # about the same mu at its larger delta
    found = audit(fault, epsilon=epsilon, trials=24, seed=0, has_units=fault is Fault.IGNORED_UNITS)
    assert tests <= set(found.violations)


def test_the_bound_has_its_closed_form_for_a_perfect_test_and_is_zero_for_guessing() -> None:
    assert mu_lower_bound(50, 0, 50, 0.05) == pytest.approx(2 * NormalDist().inv_cdf(0.025 ** (1 / 50)))
    assert mu_lower_bound(25, 25, 50, 0.05) == mu_lower_bound(0, 0, 50, 0.05) == 0
