"""Analyses with an epsilon at the sites' real duties and ledgers: no consent, no pins, no count, and one charge."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.consensus.chain.task import Phase, TaskStatus
from bflnode.consensus.chain.terms import terms_faults, unsupported_term
from bflnode.fl.dp.accounting import DELTA, cost_at
from bflnode.node.owner.audit_report import signed_report
from bflnode.node.owner.overview import budget_json
from bflnode.node.privacy.guarantee import epsilons_told, privacy_text
from bflnode.node.privacy.ledger import Event
from tests.consensus.economy.contract_harness import ORDER, TERMS
from tests.simulation.masking_world import ROWS, World

ROUNDS = {Method.DESCRIBE: 1, Method.EVALUATE: 2}


def publish(world, method, epsilon=2, **sums):
    world.publish(method, epsilon, shape={"rounds": ROUNDS[method]}, version=2, **sums)


def spent(site):
    return budget_json(site.gate, site.context(), "")


@pytest.mark.parametrize(("method", "shares"), [(Method.DESCRIBE, [1]), (Method.EVALUATE, [1 / 3, 2 / 3])])
async def test_it_needs_no_consent_and_costs_exactly_its_epsilon_also_after_a_restore(tmp_path, method, shares):
    world = World(tmp_path, 3, privacy="required")
    site, chain = world.sites[0], world.chain
    site.back_up()
    publish(world, method)
    await world.play()

    assert (chain.task.status, chain.task.cohort, site.task.participant.samples) == (TaskStatus.DONE, (), 2)
    losses = [share * cost_at(2, DELTA) for share in shares]
    assert [3 / total.noise_variance for total in world.totals.values()] == pytest.approx(losses, rel=1e-4)
    assert not any(one.footprint or one.event is Event.COUNT for one in site.gate.ledger.entries())
    [use] = signed_report(site.gate, site.context(), chain.keys[0], chain.chain_id)["report"]["uses"]
    assert (use["is_exact"], use["without_noise"], use["published_count"]) == (False, False, None)
    assert use["rows"] == ROWS if method is Method.DESCRIBE else 0 < use["rows"] < ROWS / 2
    assert "epsilon 2 over all rounds, at delta 1e-05 or less; bounded counts" in privacy_text(chain.task.terms)
    before = spent(site)["epsilon"]
    site.restore()
    public = epsilons_told(chain.tree, chain.task)[site.account]
    assert [use["epsilon"], before, spent(site)["epsilon"], public] == pytest.approx([2] * 4)


async def test_repeated_counts_of_changing_rows_are_allowed_until_the_budget_is_spent(tmp_path):
    world = World(tmp_path, 3)
    for _ in range(2):
        publish(world, Method.DESCRIBE, 2)
        await world.play()
        assert world.chain.task.status is TaskStatus.DONE
        world.sites[0].withdraw_patient()
    first = world.sites[0]
    uses = signed_report(first.gate, first.context(), world.chain.keys[0], world.chain.chain_id)["report"]["uses"]
    assert [use["rows"] for use in uses] == [ROWS, ROWS - 1]
    publish(world, Method.DESCRIBE, 3)
    await world.step()
    assert all("training.epsilon is 4" in site.refusal for site in world.sites)


async def test_sites_that_trust_their_peers_add_only_their_share_of_the_noise(tmp_path):
    world = World(tmp_path, 4, trusts_all=True)
    publish(world, Method.DESCRIBE, shares_noise=True)
    await world.play()
    assert world.totals[1].noise_variance == pytest.approx(4 / 3 / cost_at(2, DELTA), rel=1e-4)
    assert spent(world.sites[0])["shared_noise"]["unconditional_epsilon"] > 3


async def test_a_commit_of_a_void_attempt_is_charged_after_a_restore_once_the_task_has_ended(tmp_path):
    world = World(tmp_path, 1)
    [site] = world.sites
    world.publish(epsilon=2, is_masked=False, shape={"clients_min": 1, "clients_start": 1, "rounds": 1})
    await world.step()
    site.back_up()
    while world.chain.phase is not Phase.REVEAL:
        await world.step()
    while world.is_open:
        world.advance([])
    site.restore()
    assert spent(site)["epsilon"] == pytest.approx(2)


def test_the_chain_takes_an_epsilon_only_for_describe_and_evaluate_from_edition_5():
    def terms(method, version=2):
        return replace(TERMS, epsilon_milli=1000, sums=SumTerms(method, 8, is_masked=True, version=version))

    def is_refused(asked):
        return "terms.epsilon_milli" in [fault.field for fault in terms_faults(ORDER, asked)]

    analyses = [method for method in Method if terms(method).sums.is_analysis]
    assert [method for method in analyses if not is_refused(terms(method))] == [*ROUNDS]
    assert is_refused(terms(Method.DESCRIBE, version=1))
    assert [unsupported_term(terms(Method.DESCRIBE), rules_of(edition)) for edition in (4, 5)] == ["sums.epsilon", ""]
