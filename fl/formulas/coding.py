"""Chooses for each categorical factor of a term between treatment contrasts and an indicator for every level.

The rule is that of R's `model.matrix` (Chambers and Hastie, 1992, section 2.4.1): a factor loses its reference level if
the term without that factor is part of an earlier term. Formulas for which this rule gives redundant columns, or fewer
than the term's cells need, are refused.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import combinations

from .terms import Factor, PlanError, Product, product_label

FactorSet = frozenset[Factor]


def contrast_factors(terms: Sequence[Product], is_categorical: Callable[[Factor], bool]) -> list[FactorSet]:
    """For each term, the factors whose reference level gets no column. The model always has an intercept.

    Raises:
        PlanError: a term lacks the lower-order terms that make it identifiable.
    """
    spanned: set[FactorSet] = {frozenset()}
    contained = set(spanned)
    result = []
    for product in terms:
        factors, categorical = frozenset(product), list(filter(is_categorical, product))
        contrasts = frozenset(factor for factor in categorical if factors - {factor} in contained)
        covered = {factors - dropped for dropped in subsets([one for one in categorical if one not in contrasts])}
        if covered & spanned or any(factors - {factor} not in spanned for factor in contrasts):
            crossed = " * ".join(factor.text for factor in product)
            raise PlanError(f"the interaction {product_label(product)} lacks its lower-order terms: write {crossed}")
        spanned |= covered
        contained.update(subsets(product))
        result.append(contrasts)
    return result


def subsets(factors: Sequence[Factor]) -> Iterator[FactorSet]:
    """All subsets, the empty one first."""
    for size in range(len(factors) + 1):
        yield from map(frozenset, combinations(factors, size))
