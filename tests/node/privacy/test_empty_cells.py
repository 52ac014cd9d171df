"""Sums that differ in a few people because of empty cells need a consent of their own."""

import pytest

from bflnode.node.owner.approvals import Choices, prepare_approval
from bflnode.node.owner.enrolment import Consent, approval_entry, approve, register
from bflnode.node.owner.overview import pending_tasks
from bflnode.node.owner.setup import genesis_context
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.risks import RiskError
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.testnets.folder import load_testnet
from tests.node.command_line import run
from tests.node.privacy.consortium import Consortium, colon_rows
from tests.node.privacy.sites import patients
from tests.node.privacy.test_differencing import DICTIONARY, SCHEMA

pytestmark = pytest.mark.slow


def model(terms):
    return {"analysis": "logistic", "formula": f"status == 1 ~ {terms}"}


CRUDE, ADJUSTED = model("sex"), model("sex + age")
ONE_GAP = [{"age": ""}]

CASES = {
    "one person": (ONE_GAP, 5, CRUDE, ADJUSTED),
    "a raised minimum": (ONE_GAP * 19, 20, model("time"), model("time + age")),
    "one person of a level": ([{"age": "", "sex": "0"}] * 9 + [{"age": "", "sex": "1"}], 5, CRUDE, ADJUSTED),
    "the only case at the site": (
        [{"age": "", "obstruct": "1"}] + [{"obstruct": "0"}] * 400,
        5,
        model("obstruct"),
        model("obstruct + age"),
    ),
    "a described column": (
        ONE_GAP * 30 + [{"time": ""}],
        5,
        {"analysis": "describe", "columns": ["age"]},
        model("age + time"),
    ),
}


def consortium(folder, changes, min_cell=5):
    """Three sites with blanket consent. `changes` apply to the first rows of the first site, which is returned too."""
    rows = colon_rows()
    for row, change in zip((one for one in rows if one["site"] == 0), changes, strict=False):
        row.update(change)
    trial = Consortium(folder, rows, DICTIONARY, unit="id")
    for store in (site.gate.store for site in trial.sites):
        store.set_policy("trial", store.policy("trial").model_copy(update={"exact": True, "min_cell": min_cell}))
    return trial, trial.sites[0]


def asks(site, task):
    try:
        register(site.gate, site.context(), site.view(task), "trial", Approval.AUTOMATIC)
    except RiskError as refusal:
        return refusal.risk == "empty-cells"
    return False


@pytest.mark.parametrize("case", CASES)
def test_a_plan_waits_for_the_owner_unless_its_analyses_have_the_same_rows(tmp_path, case):
    changes, min_cell, *plan = CASES[case]
    trial, site = consortium(tmp_path, changes, min_cell)
    task = trial.publish(*plan)

    assert [asks(one, task) for one in trial.sites] == [True, False, False]
    [pending] = pending_tasks(site.gate, site.context())
    assert "`complete_rows = true`" in pending["obstacle"]
    assert not asks(site, trial.publish(*(one | {"complete_rows": True} for one in plan)))


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("case", CASES)
def test_the_second_of_two_tasks_waits(tmp_path, case, order):
    changes, min_cell, *plan = CASES[case]
    trial, site = consortium(tmp_path, changes, min_cell)

    assert [asks(site, trial.publish(one)) for one in plan[::order]] == [False, True]


@pytest.mark.parametrize("order", [1, -1])
def test_an_empty_target_counts_although_its_view_lacks_the_row(tmp_path, order):
    trial, site = consortium(tmp_path, [{"status": ""}])
    tasks = [trial.publish(ADJUSTED, schema=SCHEMA), trial.publish({"analysis": "describe", "columns": ["age"]})]

    assert [asks(site, one) for one in tasks[::order]] == [False, True]


def test_enough_incomplete_people_and_a_shrunken_group_need_no_question(tmp_path):
    trial, site = consortium(tmp_path / "five", ONE_GAP * 5)
    assert not asks(site, trial.publish(model("time"), model("time + age")))

    rare = [{"age": "", "obstruct": "1"}] + [{"obstruct": "1"}] * 2 + [{"obstruct": "0"}] * 400
    trial, site = consortium(tmp_path / "rare", rare)
    assert not asks(site, trial.publish(model("obstruct + age")))


def test_an_approval_names_the_risk_and_covers_one_task_also_after_a_restore(tmp_path):
    trial, site = consortium(tmp_path, ONE_GAP)
    first = trial.publish(CRUDE)
    for one in trial.sites:
        one.join(first, consent=Consent.NONE)
    second = trial.publish(ADJUSTED)

    for consent in (Consent.NONE, Consent.EXACT):
        with pytest.raises(PolicyError, match=r"empty cells set 1 of .* --exact --allow empty-cells`"):
            prepare_approval(site.gate, site.context(), site.view(second), Choices("", consent))
    with pytest.raises(RiskError, match="empty cells set 1 of"):
        site.join(second, named=["overlapping-groups"])

    site.join(second, named=["empty-cells"])
    for one in trial.sites[1:]:
        one.join(second, consent=Consent.NONE)
    assert [trial.play(task).outcomes for task in (first, second)] == [["finished"]] * 2
    third = trial.publish(model("time"), model("time + age"))
    assert asks(site, third)
    site.lose_privacy_records()
    assert asks(site, trial.publish(CRUDE))


def test_an_approval_from_before_the_named_risk_stays_valid(tmp_path):
    trial, site = consortium(tmp_path, ONE_GAP)
    task = trial.publish(CRUDE, ADJUSTED)
    with site.gate.ledger.locked():
        site.gate.ledger.append(approval_entry(site.gate, site.context(), site.view(task), "trial", Consent.EXACT))

    assert not asks(site, task)


def test_a_subset_without_rows_of_this_site_needs_the_consent_of_an_absent_site(tmp_path):
    trial, site = consortium(tmp_path, [{"obstruct": "0"}] * 400)
    task = trial.publish(CRUDE | {"subset": "obstruct == 1"})

    with pytest.raises(RiskError, match=r"no rows for 1 of the task's 1 analyses.*--allow site-totals`"):
        site.join(task)
    site.join(task, named=["site-totals"])


def test_a_testnet_approves_its_own_founding_plan(tmp_path):
    (tmp_path / "sites").mkdir()
    for name in ("north", "south", "east"):
        path = patients(tmp_path / "sites", name)
        rows = [line.partition(",")[2] for line in path.read_text().splitlines()]
        path.write_text("\n".join([*rows, "60.5,,1"]))
    plan = 'analyses=[{formula = "age"}, {formula = "age + pulse"}]'
    result = run(
        "testnet",
        "init",
        "-o",
        tmp_path / "net",
        "--sites",
        tmp_path / "sites",
        "--target",
        "ill",
        "--analysis",
        "logistic",
        "--set",
        plan,
    )

    assert result.exit_code == 0, result.output
    home = load_testnet(tmp_path / "net").homes[0]
    gate, context = Gate(DatasetStore.of(home)), genesis_context(home, home.load_genesis())
    assert gate.ledger.binding(context.tasks[0].key).consents == ("empty-cells",)
    assert register(gate, context, context.tasks[0], "shard", Approval.AUTOMATIC).task == context.tasks[0].id


def test_an_approved_task_counts_before_it_is_registered_and_only_for_its_data(tmp_path):
    trial, site = consortium(tmp_path, [])
    plan = trial.publish(CRUDE, ADJUSTED)
    approve(site.gate, site.context(), site.view(plan), "trial", Consent.EXACT)
    site.add(DICTIONARY, rows=[site.rows[0] | {"age": ""}, *site.rows[1:]], unit="id")

    assert (asks(site, plan), asks(site, trial.publish(CRUDE))) == (True, True)
