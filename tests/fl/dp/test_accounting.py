"""What models tell, how much noise a bound takes, and the noise."""

import numpy as np
import pytest

from bflnode.fl.dp.accounting import delta_of, epsilon_of, exposure_of, noise_from, noise_of, right_picks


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
    assert epsilon_of(steps / noise**2, samples) == pytest.approx(epsilon, rel=1e-8)
    assert noise_of(epsilon, samples, steps) == pytest.approx(noise, rel=1e-8)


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
    assert most - 2 * error < epsilon_of(steps / noise**2, samples) < most < loose.get_epsilon(delta)


def test_exposures_add_up_over_steps_and_tasks() -> None:
    """So a budget is a sum: half of the steps cost half, and two tasks of epsilon 2 are less than one of epsilon 4."""
    assert 15 / noise_of(2, 199, 15) ** 2 == pytest.approx(300 / noise_of(2, 199, 300) ** 2)
    assert 2 < epsilon_of(2 * exposure_of(2, 199), 199) < 4


def test_any_epsilon_has_a_noise() -> None:
    assert noise_of(1e6, 199, 15) == noise_of(600, 199, 15) == pytest.approx((15 / 500) ** 0.5)


def test_nothing_told_is_no_epsilon_and_a_coins_pick() -> None:
    assert (epsilon_of(0, 199), right_picks(0)) == (0, 0.5)
    assert epsilon_of(1e9, 199) > 200
    assert right_picks(1e9) == 1


def test_picks_are_right_as_often_as_the_best_test_of_two_normal_distributions() -> None:
    """The noise of 15 steps, seen with one sample or another in its place, each moving each sum by all it may."""
    generator, noise = np.random.default_rng(1), noise_of(2, 199, 15)
    is_first = generator.random(200_000) < 0.5
    seen = np.where(is_first, 1, -1) + noise / np.sqrt(15) * generator.normal(size=len(is_first))

    assert ((seen > 0) == is_first).mean() == pytest.approx(right_picks(15 / noise**2), abs=0.005)
    assert right_picks(exposure_of(2, 199)) == pytest.approx(0.78, abs=0.001)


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
