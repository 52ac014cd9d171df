"""Which tasks get the size allowance of contribution evaluation, and the warning on chains that lack it."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.terms import BFLN_TERMS, SHAPLEY_TERMS, terms_in_force, unsupported_term
from bflnode.consensus.economy.shapley import size_allowances

ASKED = replace(SHAPLEY_TERMS, has_size_allowance=True)


@pytest.mark.parametrize(
    ("terms", "applies"),
    [
        (SHAPLEY_TERMS, True),
        (BFLN_TERMS, False),
        (replace(ASKED, epsilon_milli=2000), False),
        (replace(ASKED, sums=SumTerms(Method.NEWTON, 8)), False),
    ],
)
def test_only_valued_gradient_steps_without_noise_get_the_allowance(terms, applies):
    editions = rules_of(9), rules_of(10)
    assert [terms_in_force(terms, rules).has_size_allowance for rules in editions] == [False, applies]


def test_edition_9_rejects_the_term():
    assert [unsupported_term(ASKED, rules_of(edition)) for edition in (9, 10)] == ["has_size_allowance", ""]


def test_the_allowance_is_the_root_of_the_size_over_the_lower_median_between_1_and_2():
    samples = (5000, 1, 225, 100, 200, 99)
    assert size_allowances(ASKED, samples) == (2000, 1000, 1500, 1000, 1414, 1000)
    assert size_allowances(SHAPLEY_TERMS, samples) == (1000,) * 6
