"""Which tasks are outdated: exactly those whose terms or flags a later edition has corrected."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.outdated import is_outdated
from bflnode.consensus.chain.specification import StrategyId
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import Task, TaskStatus
from bflnode.consensus.chain.terms import BFLN_TERMS, SHAPLEY_TERMS, terms_in_force
from tests.consensus.setups import SPECIFICATION

EDITIONS = range(1, LATEST_EDITION + 1)

ONE_MODEL, CLUSTERS = (replace(SPECIFICATION, rule=StrategyId.PAA, clusters=count) for count in (1, 2))

PRIVATE = replace(BFLN_TERMS, epsilon_milli=2_000)


def sums(method, terms=BFLN_TERMS, **fields):
    return replace(terms, sums=SumTerms(method, update_bytes=100, **fields))


def begun(specification, terms, edition):
    """A task as the ledger opens it with terms that are in force."""
    begin = {"requester": bytes(32), "status": TaskStatus.REGISTRATION, "escrow": 0, "time_ms": 0}
    return Task.begin(bytes(32), 0, specification, terms, **begin, rules=rules_of(edition))


@pytest.mark.parametrize(
    ("specification", "terms", "first_trained"),
    [
        pytest.param(ONE_MODEL, None, 8, id="without terms"),
        pytest.param(CLUSTERS, None, 12, id="clusters without terms"),
        pytest.param(ONE_MODEL, BFLN_TERMS, 12, id="without noise"),
        pytest.param(ONE_MODEL, SHAPLEY_TERMS, 12, id="Shapley pay"),
        pytest.param(ONE_MODEL, PRIVATE, 9, id="DP-SGD"),
        pytest.param(CLUSTERS, PRIVATE, 12, id="DP-SGD with clusters"),
        pytest.param(CLUSTERS, replace(PRIVATE, has_group_models=True), 10, id="DP-SGD with groups"),
        pytest.param(ONE_MODEL, sums(Method.NEWTON, PRIVATE), 12, id="private Newton"),
        pytest.param(ONE_MODEL, sums(Method.GAM, PRIVATE), 12, id="gam"),
        pytest.param(ONE_MODEL, sums(Method.TREES), 9, id="trees"),
        pytest.param(ONE_MODEL, sums(Method.MEAN), 9, id="masked mean"),
    ],
)
def test_a_task_is_trained_from_the_edition_of_its_last_correction(specification, terms, first_trained):
    tasks = {one: begun(specification, terms_in_force(terms, rules_of(one)), one) for one in EDITIONS}

    assert [one for one in EDITIONS if not is_outdated(tasks[one])] == list(EDITIONS[first_trained - 1 :])


@pytest.mark.parametrize("version", [1, 2, 3, 4])
def test_only_the_fourth_version_of_an_analysis_is_computed(version):
    terms = terms_in_force(sums(Method.LOGISTIC, version=version), rules_of(12))

    assert is_outdated(begun(ONE_MODEL, terms, 12)) == (version < 4)


def test_a_repetition_with_copied_terms_is_outdated_although_it_began_under_edition_12():
    assert is_outdated(begun(ONE_MODEL, terms_in_force(BFLN_TERMS, rules_of(11)), 12))


def test_a_term_that_edition_12_would_not_set_makes_no_task_outdated():
    later = replace(terms_in_force(PRIVATE, rules_of(12)), training_version=4, bounds_updates=True)

    assert not is_outdated(begun(ONE_MODEL, later, LATEST_EDITION))
