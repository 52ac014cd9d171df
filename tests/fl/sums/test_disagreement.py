"""Each site's agreement with the others: by hand, under changes that must not matter, and with a dominant site."""

import numpy as np
import pytest

from bflnode.fl.sums.disagreement import gradient_agreements

GRADIENTS = np.array([[30.0, 40.0], [60.0, 80.0], [30.0, 40.0], [-6.0, -8.0]])
VARIANCES, COUNTS = np.array([1.0, 4.0, 1.0, 4.0]), np.array([100.0, 200.0, 100.0, 100.0])


def test_an_agreement_is_the_component_along_the_others_in_deviations_of_the_sites_noise():
    """All gradients lie on one line, and have the lengths 50, 100, 50 and 10."""
    assert gradient_agreements(GRADIENTS, VARIANCES, COUNTS) == pytest.approx([50, 50, 50, -5])


def test_the_order_of_the_sites_and_a_rotation_or_scale_of_the_inputs_change_nothing():
    gradients, order = np.random.default_rng(0).normal(5, 10, (4, 2)), [2, 0, 3, 1]
    turned = 7 * gradients @ np.array([[0.6, 0.8], [-0.8, 0.6]])
    expected = gradient_agreements(gradients, VARIANCES, COUNTS)[order]

    assert expected.all()
    assert gradient_agreements(turned[order], 49 * VARIANCES[order], COUNTS[order]) == pytest.approx(expected)


def test_a_dominant_reversed_site_is_outvoted():
    counts = np.array([100.0, 100.0, 100.0, 5000.0])
    found = gradient_agreements(np.outer(counts * [1, 1, 1, -1], [0.3, 0.4]), np.ones(4), counts)

    assert found == pytest.approx([50, 50, 50, -2500])


def test_a_site_is_not_compared_with_a_mean_that_is_only_noise():
    gradients = np.array([[0.5, 0.0], [0.5, 0.0], [-100.0, 0.0]])

    assert gradient_agreements(gradients, np.ones(3), np.full(3, 100.0))[2] == 0
