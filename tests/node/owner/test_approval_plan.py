"""Commands, the dashboard and Python share one plan, and it checks a task's code before any of that code runs."""

import re
import sys

import pytest

from bflnode.consensus.state.tables import all_tasks
from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.dashboard.steward_views import StewardViews
from bflnode.node.owner.approval_plan import PROGRAM, ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import Choices, recipe_warnings
from bflnode.node.owner.query_report import offer_facts
from bflnode.node.owner.task_review import review_task
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure.task_consents import TaskConsentError
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.queries.reader import open_reader
from bflnode.node.testnets.consortium import approve_task
from tests.node.cli.datasets.test_one_approval import PLAIN, TABLE, TREES, table_home
from tests.node.command_line import read, run
from tests.node.nodes import by_command, running
from tests.node.privacy.test_recipe_tasks import RecipeSite

ANALYSIS = ("participants=3", "analysis=linear", "formula=pulse ~ age", "per_site=true", "subset=age > 75")
"""Its subset singles out a few people, which gives it warnings and an optional consent."""
TASKS = {
    "private": (*TABLE, '--set=sites=["north"]'),
    "analysis": ("task", "publish", *(f"--set={one}" for one in ANALYSIS)),
    "plain": PLAIN,
    "trees": TREES,
}


def named_by_command(home, task):
    """The options in the refusal's command."""
    result = run("task", "approve", task, "--home", home.root)
    if result.exit_code == 0:
        return []
    return re.findall(r"--(?:allow |(?=exact))(\S+)", re.findall("`(.*?)`", result.stderr)[-1])


def reviewed(home, task):
    with open_reader(home) as reader:
        return StewardViews(home, reader).task(task, "", is_reopened=True)["review"]


def named_by_page(home, task):
    return [risk.name for risk in reviewed(home, task).risks if risk.is_required]


def given_by_program(home, task, notify):
    approve_task(home, task, notify)
    [entry] = DatasetStore(home).ledger.entries(task)
    return [*["exact"] * entry.is_exact, *entry.consents]


@pytest.mark.slow
async def test_commands_the_dashboard_and_python_name_the_same_consents_and_warnings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    home, said = table_home(), []
    async with running([home], training={"enabled": False}) as [node]:
        for name, words in TASKS.items():
            published = await by_command(node, *words, "--name", name, "--yes")
            assert published.exit_code == 0, published.output
        ids = {task.specification.name: task.id.hex() for task in all_tasks(node.chain.tree)}

    for name, consents in (("plain", ["no-privacy"]), ("trees", ["exact", "no-privacy", "histograms"])):
        assert (named_by_command(home, ids[name]), named_by_page(home, ids[name])) == (consents, consents)
        with pytest.raises(TaskConsentError) as refusal:  # only a person lifts a table's default privacy
            approve_task(home, ids[name], said.append)
        assert (refusal.value.name, DatasetStore(home).ledger.entries(ids[name])) == ("no-privacy", ())

    read("data", "policy", "shard", "--privacy", "optional", "--home", home.root)
    needed = {"analysis": ["exact", "per-site"], "trees": ["exact", "histograms"]}
    for name, consents in needed.items():
        named = named_by_command(home, ids[name]), named_by_page(home, ids[name])
        assert (*named, given_by_program(home, ids[name], said.append)) == (consents,) * 3
    task = ids["private"]
    assert ("named sites", "north") in offer_facts(reviewed(home, task).offer)
    assert "named sites north" in " ".join(run("task", "pending", "--home", home.root).stdout.split())
    assert (named_by_page(home, task), given_by_program(home, task, said.append), named_by_command(home, task)) == (
        ([],) * 3
    )

    assert "north approved the task, whose named sites are north" in said
    assert "named sites north" in " ".join(run("task", "approve", task, "--home", home.root).stdout.split())

    warnings = reviewed(home, ids["analysis"]).warnings
    report = run("task", "approve", "analysis", "--exact", "--allow", "per-site", "--home", home.root)
    shown = " ".join(report.stdout.split())
    assert warnings
    assert [(one in shown, f"Warning from north: {one}" in said) for one in warnings] == [(True, True)] * len(warnings)


@pytest.fixture
def site(tmp_path):
    return RecipeSite(tmp_path)


def plan(site, **options):
    return plan_approval(site.gate, site.context, site.task(1), ApprovalRequest(Choices("scans"), **options))


def test_only_a_command_offers_the_consent_to_code(site):
    assert [risk.name for risk in plan(site).lacking] == ["code"]
    with pytest.raises(TaskConsentError, match="bflnode recipe add FOLDER --data scans") as refusal:
        plan(site, front_end=PROGRAM)
    review = review_task(site.gate, site.context, site.task(1), "scans")
    assert (review.refusal, review.risks, review.offer["dataset"]) == (str(refusal.value), (), "scans")


def test_code_in_another_encoding_gets_a_warning(site):
    assert plan(site, code=site.code).warnings == ()
    (site.code / "extra.py").write_bytes(b"# coding: raw_unicode_escape\n# a remark \\u000aVALUE = 2\n")
    [warning] = recipe_warnings(site.home, site.task(1), site.code)
    assert warning.startswith("'extra.py' declares the encoding raw_unicode_escape")


def test_the_sandbox_is_refused_for_code_that_is_approved_without_it(site):
    site.allow()
    assert plan(site).lacking == ()
    with pytest.raises(PolicyError, match="its recipe is approved without the sandbox"):
        plan(site, sandbox=True)


def test_code_that_is_limited_to_other_requesters_is_refused_before_the_question(site):
    site.allow("shard", requesters=[b"x" * 32])
    with pytest.raises(RecipeError, match="you have limited recipe tiny to other requesters"):
        plan(site, code=site.code)
    site.allow("shard", requesters=[site.task(1).requester])
    assert [risk.name for risk in plan(site, code=site.code).lacking] == ["code"]


def test_an_interpreter_or_node_settings_without_effect_get_a_warning(site):
    python = site.folder / "python"
    python.write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
    python.chmod(0o700)
    site.allow()
    warning = (
        "recipe tiny is approved already, and trains with the interpreter and node settings of that approval: change "
        "them with --python and --node-config of `bflnode recipe add`"
    )
    assert plan(site, python=str(python)).warnings == plan(site, node_config={"site": 1}).warnings == (warning,)
    site.recipes.add(site.code, ["scans"], python=python, node_config={"site": 1}, samples=42)
    assert plan(site, python=str(python), node_config={"site": 1}).warnings == ()
