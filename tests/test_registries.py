"""The registries of strategies and analyses agree with consensus, and everything else takes its choices from them."""

import subprocess
import sys
from dataclasses import asdict, fields, replace
from pkgutil import resolve_name

import pytest

from bflnode.consensus.chain import specification, terms
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.genesis import GenesisError
from bflnode.consensus.chain.specification import (
    COMBINATION_FLAGS,
    PERMILLE,
    STRATEGY_RULES,
    AggregationFunctionId,
    StrategyId,
)
from bflnode.consensus.chain.sum_terms import METHOD_RULES, Method, SumTerms
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.ledger import genesis_state
from bflnode.fl.aggregate.registry import COMBINATIONS, STRATEGIES
from bflnode.fl.aggregate.strategies import ClusterAveraging
from bflnode.fl.analyses.engine import AnalysisSteps
from bflnode.fl.analyses.regression import Family
from bflnode.fl.analyses.results import no_findings
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS, load
from bflnode.fl.methods.registry import methods
from bflnode.node.reports.analysis_tables import summary, title
from bflnode.node.workers.aggregation.job_planning import choice_name, choice_value
from tests.consensus.chain.test_edition import genesis_with
from tests.consensus.economy.contract_harness import REQUESTER, TERMS, network, publish


def test_the_registries_name_the_members_of_the_consensus_enums():
    assert (set(STRATEGY_RULES), set(COMBINATION_FLAGS), set(METHOD_RULES)) == (
        {*StrategyId},
        {*AggregationFunctionId},
        {*Method},
    )
    assert set(STRATEGIES) == {choice_name(rule.name) for rule in StrategyId}
    assert set(COMBINATIONS) == {choice_name(combination.name) for combination in AggregationFunctionId}
    assert set(ANALYSIS_KINDS) == {method.name.lower() for method in Method if METHOD_RULES[method].is_analysis}


@pytest.mark.parametrize("name", STRATEGIES)
def test_a_strategy_has_an_algorithm_and_a_method_with_the_defaults_of_tasks(name):
    strategy, rules = STRATEGIES[name], STRATEGY_RULES[StrategyId[choice_value(name)]]
    assert strategy.mixes_global_model == rules.mixes_global_model
    assert issubclass(resolve_name(f"bflnode.fl.aggregate.{strategy.algorithm}"), ClusterAveraging)
    own = {"server_step": 1, "momentum": 0, "shared": 1} | asdict(methods()[name]())
    assert strategy.method_settings <= {field.name for field in fields(methods()[name])}
    assert rules.defaults == {
        "step_permille": round(own["server_step"] * PERMILLE),
        "momentum_permille": round(own["momentum"] * PERMILLE),
        "shared_permille": round(own["shared"] * PERMILLE),
        "similarity": specification.Similarity[choice_value(own["similarity"])],
    }


@pytest.mark.parametrize("name", ANALYSIS_KINDS)
def test_an_analysis_has_its_code_and_agrees_with_consensus(name):
    kind, rules = ANALYSIS_KINDS[name], METHOD_RULES[Method[name.upper()]]
    assert (kind.has_curves, not kind.evaluates_model) == (rules.has_curves, rules.needs_schema)
    steps = {step for step in vars(AnalysisSteps) if not step.startswith("_")} - {"schema"} | {"ROWS_NEEDED"}
    assert steps <= set(dir(load(kind.implementation)))
    assert callable(load(kind.reporter))
    assert not kind.family or issubclass(load(kind.family), Family)
    assert 1 < kind.min_rounds <= kind.rounds
    assert "{" not in kind.title.format(subject="", intercept="")


@pytest.mark.parametrize(("edition", "sum_methods"), [(1, 0), (2, 0), (3, 0), (4, 7)])
def test_a_released_edition_gains_no_choice(edition, sum_methods):
    rules = rules_of(edition)
    assert [rule for rule, entry in STRATEGY_RULES.items() if entry.is_enabled(rules)] == [0, 1]
    assert [one for one, is_enabled in COMBINATION_FLAGS.items() if is_enabled(rules)] == [*range(6)]
    assert [method for method, entry in METHOD_RULES.items() if entry.is_enabled(rules)] == [*range(sum_methods)]


def test_the_latest_edition_has_every_choice():
    flags = [entry.is_enabled for entry in (*STRATEGY_RULES.values(), *METHOD_RULES.values())]
    assert all(is_enabled(rules_of(LATEST_EDITION)) for is_enabled in (*flags, *COMBINATION_FLAGS.values()))


def from_edition_5(rules):
    return rules.has_plain_names


@pytest.mark.parametrize(
    ("field", "table", "entries"),
    [
        ("rule", "STRATEGY_RULES", {k: replace(v, is_enabled=from_edition_5) for k, v in STRATEGY_RULES.items()}),
        ("combination", "COMBINATION_FLAGS", dict.fromkeys(AggregationFunctionId, from_edition_5)),
    ],
)
def test_a_chain_refuses_a_choice_of_a_later_edition(field, table, entries, monkeypatch):
    harness, old, new = network(edition=4), genesis_with(TERMS, 4), genesis_with(TERMS, 5)
    publish(harness)
    monkeypatch.setattr(specification, table, entries)

    rejection = harness.rejection(harness.sign(REQUESTER, TaskPublish(harness.task.specification, TERMS), nonce=1))

    assert rejection.reason is Reason.UNSUPPORTED
    assert f"{field} needs a later edition" in str(rejection)
    with pytest.raises(GenesisError, match=f"specification.{field}"):
        genesis_state(old)
    genesis_state(new)


def test_an_analysis_of_a_later_edition_is_an_unsupported_term(monkeypatch):
    later = replace(METHOD_RULES[Method.COX], is_enabled=from_edition_5)
    monkeypatch.setattr(terms, "METHOD_RULES", {**METHOD_RULES, Method.COX: later})
    asked = replace(TERMS, sums=SumTerms(Method.COX, 8, is_masked=True))
    assert [terms.unsupported_term(asked, rules_of(edition)) for edition in (3, 4, 5)] == ["sums", "sums.method", ""]


def test_the_registries_import_neither_numpy_nor_torch():
    code = (
        "import sys, bflnode.fl.aggregate.registry, bflnode.fl.formulas.analysis_registry\n"
        "print(sorted({'numpy', 'torch'} & sys.modules.keys()))"
    )
    assert subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, check=True).stdout == b"[]\n"


def test_the_result_of_a_newer_nodes_analysis_is_shown_under_its_name():
    found = no_findings("ordinal", site_effects=True) | {"target": "visits", "rows_dropped": 7}
    assert title(found) == "Analysis ordinal of visits"
    assert summary(found)[1] == ("rows dropped", "7 (missing values)")
