"""A small seeded run of the empirical privacy audit."""

from pathlib import Path
from statistics import NormalDist

import pytest

from benchmarks import privacy_audit_sums as sums
from benchmarks.privacy_audit import Fault, audit, mu_lower_bound
from bflnode.fl.tables.schemas.schema import Schema

EPSILON = 6
"""Large, so that few trials separate the faults from the promise."""

SUM_TRIALS = 20
"""A perfect test then shows a mu of 1.59, and the promise is 1.31."""


@pytest.mark.parametrize("has_units", [False, True])
@pytest.mark.slow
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
@pytest.mark.slow
def test_a_planted_fault_is_caught(fault: Fault, tests: set[str]) -> None:
    epsilon = 4 if fault is Fault.RELEASED else EPSILON  # about the same mu at its larger delta
    found = audit(fault, epsilon=epsilon, trials=24, seed=0, has_units=fault is Fault.IGNORED_UNITS)
    assert tests <= set(found.violations)


def test_the_bound_has_its_closed_form_for_a_perfect_test_and_is_zero_for_guessing() -> None:
    assert mu_lower_bound(50, 0, 50, 0.05) == pytest.approx(2 * NormalDist().inv_cdf(0.025 ** (1 / 50)))
    assert mu_lower_bound(25, 25, 50, 0.05) == mu_lower_bound(0, 0, 50, 0.05) == 0


@pytest.mark.parametrize("subject", sums.SUBJECTS)
@pytest.mark.slow
def test_a_task_on_sums_has_the_promised_noise_and_the_canary_stays_within_its_bound(subject: str) -> None:
    found = sums.audit(subject, sums.Fault.NONE, epsilon=EPSILON, trials=4, seed=0)

    assert found.noise_size == pytest.approx(1, abs=0.15)
    assert 0.6 * found.promised_mu < found.canary_mu <= found.promised_mu


@pytest.mark.slow
def test_nodes_send_gam_sums_with_the_promised_noise_and_a_bounded_canary() -> None:
    found = sums.audit_nodes(epsilon=EPSILON, trials=2, seed=0)

    assert list(found.lower_bounds) == ["models", "difference"]
    assert found.noise_size == pytest.approx(1, abs=0.05)
    assert 0.6 * found.promised_mu < found.canary_mu <= found.promised_mu


@pytest.mark.parametrize(
    ("subject", "fault", "test"),
    [
        ("newton", sums.Fault.REUSED_NOISE, "difference"),
        pytest.param("gam", sums.Fault.QUARTERED_NOISE, "models", marks=pytest.mark.release),
        ("describe", sums.Fault.IGNORED_UNITS, "models"),
        ("evaluate", sums.Fault.QUARTERED_NOISE, "models"),
        ("views", sums.Fault.IGNORED_UNITS, "models"),
        ("heads", sums.Fault.UNCLIPPED, "models"),
    ],
)
@pytest.mark.slow
def test_a_planted_fault_in_a_task_on_sums_is_caught(subject: str, fault: sums.Fault, test: str) -> None:
    epsilon = 4 if subject == "views" else EPSILON  # two tasks have about the same mu together
    assert test in sums.audit(subject, fault, epsilon=epsilon, trials=SUM_TRIALS, seed=0).violations


@pytest.mark.parametrize("settings", [{"analysis": "describe"}, {"evaluate": "model.safetensors"}, {"rounds": 2}])
def test_a_site_whose_view_has_no_rows_takes_part_like_any_other(tmp_path: Path, settings: dict[str, object]) -> None:
    levels = {"levels": [*sums.SCHEMA["classes"], "away", "dead"]}
    dictionary = Schema.from_document({"columns": {**sums.NUMBERS, "state": levels}})
    view = {**sums.BINARY, "classes": {"away": ["away"], "dead": ["dead"]}}
    task = sums.build_task(tmp_path, 1, {"schema": view, "epsilon": 2, **settings})
    [shard, _] = sums.read_neighbours(tmp_path, dictionary)

    sent, noiseless = sums.trial(sums.stored(tmp_path / "home", shard, bytes(32), [task]), [task])

    assert (sent.sums.any(), noiseless.sums.any()) == (True, False)
