"""What models tell, how much noise a bound takes, and the noise."""

import numpy as np
import pytest

from bflnode.fl.dp.accounting import cost_at, delta_of, epsilon_at, noise_from, right_picks

DELTA = delta_of(199)


@pytest.mark.parametrize(
    ("noise", "steps", "samples", "epsilon"),
    [
        (5.0, 15, 199, 2.0096936828769287),
        (5.0, 15, 30, 1.7907043679341992),
        (1.0, 1, 1000, 3.350852867129556),
        (20.0, 300, 100_000, 3.936077784852744),
        (2.0, 60, 740, 19.150941066675912),
    ],
)
def test_epsilon_is_what_a_library_finds(noise: float, steps: int, samples: int, epsilon: float) -> None:
    """The values are those of dp-accounting 0.6, from `PLDAccountant` with as many `GaussianDpEvent(noise)`."""
    assert epsilon_at(steps / noise**2, delta_of(samples)) == pytest.approx(epsilon, rel=1e-8)
    assert cost_at(epsilon, delta_of(samples)) == pytest.approx(steps / noise**2, rel=2e-8)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(("noise", "steps"), [(1.0, 1), (2.0, 15), (5.0, 15), (20.0, 300)])
@pytest.mark.parametrize("samples", [50, 1000, 100_000])
def test_epsilon_lies_between_the_bounds_of_opacus(noise: float, steps: int, samples: int) -> None:
    """Its tight accountant (Gopi et al. 2021) is at most two errors above the truth; Mironov's (2017) is higher."""
    from opacus.accountants import PRVAccountant, RDPAccountant  # brings torch along

    tight, loose = PRVAccountant(), RDPAccountant()
    tight.history = loose.history = [(noise, 1.0, steps)]  # all samples in each step
    delta, error = delta_of(samples), 0.01

    most = tight.get_epsilon(delta, eps_error=error)
    assert most - 2 * error < epsilon_at(steps / noise**2, delta_of(samples)) < most < loose.get_epsilon(delta)


def test_exposures_add_up_over_tasks() -> None:
    """So a budget is a sum: two tasks of epsilon 2 are less than one of epsilon 4."""
    assert 2 < epsilon_at(2 * cost_at(2, DELTA), DELTA) < 4


def test_any_epsilon_has_a_noise() -> None:
    assert cost_at(1e6, DELTA) == cost_at(600, DELTA) == pytest.approx(500)


def test_nothing_told_is_no_epsilon_and_a_coins_pick() -> None:
    assert (epsilon_at(0, DELTA), right_picks(0)) == (0, 0.5)
    assert epsilon_at(1e9, DELTA) > 200
    assert right_picks(1e9) == 1


def test_picks_are_right_as_often_as_the_best_test_of_two_normal_distributions() -> None:
    """The noise of 15 steps, seen with one sample or another in its place, each moving each sum by all it may."""
    generator, noise = np.random.default_rng(1), (15 / cost_at(2, DELTA)) ** 0.5
    is_first = generator.random(200_000) < 0.5
    seen = np.where(is_first, 1, -1) + noise / np.sqrt(15) * generator.normal(size=len(is_first))

    assert ((seen > 0) == is_first).mean() == pytest.approx(right_picks(15 / noise**2), abs=0.005)
    assert right_picks(cost_at(2, DELTA)) == pytest.approx(0.78, abs=0.001)


def test_few_samples_do_not_make_failures_likelier() -> None:
    assert delta_of(30) == delta_of(100) == 100**-1.1 > delta_of(101)


def test_noise_is_normal_and_that_of_its_secret() -> None:
    drawn = noise_from(b"secret", 100_001)

    assert drawn.shape == (100_001,)
    assert (drawn.mean(), drawn.std()) == (pytest.approx(0, abs=0.01), pytest.approx(1, abs=0.01))
    assert [(np.abs(drawn) > width).mean() for width in (1, 2, 3)] == pytest.approx([0.3173, 0.0455, 0.0027], abs=0.005)
    assert abs(np.corrcoef(drawn[:50_000], drawn[50_001:])[0, 1]) < 0.02
    assert np.array_equal(drawn, noise_from(b"secret", 100_001))
    assert abs(np.corrcoef(drawn, noise_from(b"Secret", 100_001))[0, 1]) < 0.02
