"""The withdrawal's warning, the gate's refusal, `status` and the audit report agree on what a task has received."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.node.owner.audit_report import signed_report
from bflnode.node.owner.descriptions import action_text, loss_text
from bflnode.node.owner.enrolment import Consent, approve
from bflnode.node.owner.importing import exact_sums_warnings, store_dataset
from bflnode.node.owner.overview import budget_json
from bflnode.node.privacy.context import NO_TASK, GateContext
from bflnode.node.privacy.datasets.returned_member import former_use
from bflnode.node.privacy.datasets.withdrawal_plan import plan_withdrawal
from bflnode.node.privacy.disclosure.exact import noiseless_tasks
from bflnode.node.privacy.ledger import Event, LedgerEntry
from tests.simulation.masking_world import ROWS

from .sites import Site
from .test_withdrawing import world_of

ANALYSIS = {"method": Method.DESCRIBE, "shape": {"rounds": 25}}
NO_SUMS, ONLY_COUNT = "registered; no sums sent", "WITHOUT NOISE, only the row count"
UNCERTAIN = "WITHOUT NOISE, registered; updates may have left"


async def played(tmp_path, task, steps):
    world = world_of(tmp_path, ROWS, exact=True, privacy="optional")
    world.publish(**task)
    for site in world.sites:
        named = ["unmasked-sums"] * (site.task.has_exact_sums and not site.task.is_masked)
        approve(site.gate, site.context(), site.task, "shard", Consent.EXACT, named=named)
    for _ in range(steps):
        await world.step()
    return world.sites[0]


def ended(site, **changes):
    """The site's context if the task ends now."""
    return replace(site.context(), tasks=(replace(site.task, is_open=False, **changes),))


def answers(site, context):
    """The report's text, the tasks in `status`, and whether the gate and both warnings count the task."""
    gate, store, [task] = site.gate, site.gate.store, context.tasks
    [use] = signed_report(gate, context, site.world.chain.keys[0], bytes(32))["report"]["uses"]
    is_compared = bool(list(noiseless_tasks(store, context, replace(task, id=NO_TASK), "")))
    effects = plan_withdrawal(store, context, [f"site0{ROWS - 1}"]).tasks
    assert any("refuses later exact analyses" in effect.text for effect in effects) == is_compared
    site.withdraw_patient()
    assert bool(exact_sums_warnings(gate, context, "shard")) == is_compared
    return loss_text(use), len(budget_json(gate, context, "")["tasks_without_noise"]), is_compared


@pytest.mark.parametrize("has_ledger", [True, False])
@pytest.mark.parametrize(
    ("task", "steps", "expected"),
    [
        (ANALYSIS, 2, (NO_SUMS, 0, False)),
        pytest.param(ANALYSIS, 4, ("EXACT SUMS", 1, True), marks=pytest.mark.slow),
        ({}, 1, (ONLY_COUNT, 1, False)),
        ({"is_masked": False}, 1, (UNCERTAIN, 1, True)),
    ],
)
async def test_all_answers_agree_also_without_the_ledger(tmp_path, task, steps, expected, has_ledger):
    site = await played(tmp_path, task, steps)
    if not has_ledger:
        dataset = site.gate.store.load("shard")
        site.lose_disk()
        store_dataset(site.gate.store, GateContext(), "shard", dataset)
    context = ended(site)
    assert former_use(replace(context, former_keys=(site.account,))).tasks_without_noise == expected[1]
    assert answers(site, context) == expected


async def test_a_registration_that_no_block_includes_has_sent_its_row_count(tmp_path):
    site = await played(tmp_path, {"is_masked": False}, 1)
    assert answers(site, ended(site, participant=None)) == (ONLY_COUNT, 1, False)


async def test_a_registration_hides_neither_the_member_file_nor_published_files_nor_an_unknown_task(tmp_path):
    site = await played(tmp_path, ANALYSIS, 1)

    def listed(context):
        return budget_json(site.gate, context, "")["tasks_without_noise"]

    assert listed(replace(site.context(), tasks=())) == [site.task.key]
    for event, key in ((Event.COUNT, NO_TASK.hex()), (Event.PUBLISHED, site.task.key)):
        with site.gate.ledger.locked():
            site.gate.ledger.append(LedgerEntry(event=event, task=key, dataset="shard", cost=None))
        assert listed(site.context()) == [key]


def test_the_report_shows_the_new_policy(tmp_path):
    site = Site(tmp_path)
    site.command("data", "policy", "shard", "--privacy", "optional")
    action = site.command("data", "report")["report"]["actions"][-1]
    assert (
        action_text(action)
        == "set the policy of dataset shard to: privacy optional; requesters: any; privacy unit patient"
    )
