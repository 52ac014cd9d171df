"""An approval shows the open findings about its dataset in every front end, and automatic approval ignores them."""

import json
from dataclasses import replace

import pytest

from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.findings.label_warnings import record_warning
from bflnode.node.findings.record import SiteFinding, record_finding
from bflnode.node.findings.screening import SUMS_NORM
from bflnode.node.owner.approval_plan import ApprovalRequest, plan_approval
from bflnode.node.owner.approvals import Choices
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.testnets.consortium import approve_task
from tests.node.cli.datasets.test_one_approval import DECLINED, TABLE, at_terminal, table_home
from tests.node.command_line import run
from tests.node.nodes import by_command, running
from tests.node.owner.test_approval_plan import reviewed
from tests.node.privacy.sites import SCHEMA, Site, patients
from tests.node.rpc.test_logins import PROXY, command, stewarded

REVERSED = "the outcome may be reversed here"


@pytest.fixture
def site(tmp_path):
    """It has trained both rounds of task 0."""
    site = Site(tmp_path)
    site.register(0)
    site.train(0, 1)
    site.train(0, 2)
    site.change(0, is_open=False)
    return site


def note(site, /, **fields):
    own = account_text(site.home.load_account())
    finding = SiteFinding(kind="contrary", site=own, round=2, summary="disagrees with the other sites")
    record_finding(site.home, site.task(0).id, "first", replace(finding, **fields), own)


def warnings(site, name="shard"):
    return plan_approval(site.gate, site.context, site.task(site.publish()), ApprovalRequest(Choices(name))).warnings


def test_a_private_finding_is_open_until_the_labels_are_confirmed_or_the_data_changes(site):
    note(site)
    [warning] = warnings(site)
    assert f"In task {site.task(0).key[:12]}, this node's update disagrees with the other sites. " in warning
    assert [one["round"] for one in site.command("data", "labels")[0]["findings"]] == [2]
    site.register(site.publish())  # as automatic approval does

    site.command("data", "add", "other", patients(site.folder, "other"))
    assert warnings(site, "other") == ()
    site.command("data", "labels", "shard", "--confirm")
    assert warnings(site) == ()
    site.command("data", "labels", "shard", "--undo")
    assert warnings(site) == (warning,)
    site.command("data", "add", "shard", patients(site.folder, "north", 190), "--force")
    assert warnings(site) == ()


@pytest.mark.parametrize("fields", [{"site": "ab" * 32}, {"site": None}, {"kind": SUMS_NORM}])
def test_a_finding_about_another_site_or_a_broken_node_is_not_about_the_dataset(site, fields):
    note(site, **fields)
    assert warnings(site) == ()


def test_a_finding_belongs_to_the_rows_of_its_round(tmp_path):
    site = Site(tmp_path)
    site.register(0)
    site.train(0, 1)
    site.command("data", "add", "shard", patients(tmp_path, "north", 190), "--force")
    site.train(0, 2)
    note(site, round=1)
    assert warnings(site) == ()
    note(site, round=2)
    assert len(warnings(site)) == 1


@pytest.mark.slow
async def test_the_page_asks_until_the_labels_are_confirmed(tmp_path):
    (tmp_path / "task.toml").write_text(f'name = "again"\nreward = 0.1\nparticipants = 2\nepsilon = 1\n{SCHEMA}')
    async with stewarded(tmp_path) as (node, browser):
        await command(node, "task", "publish", tmp_path / "task.toml", "--yes")
        version = DatasetStore.of(node.home).recipe_version("shard")
        record_warning(node.home, Slot(b"e" * 32, 7, 0), version, REVERSED)

        async def is_shown_and_asked():
            page = (await browser(PROXY).get("/steward/tasks/1?data=")).text
            assert "more such tasks" in page
            return REVERSED in page, 'id="finding"><input type="checkbox" required>' in page

        assert await is_shown_and_asked() == (True, True)
        await command(node, "data", "labels", "shard", "--confirm")
        assert await is_shown_and_asked() == (False, False)


@pytest.mark.slow
async def test_a_terminal_asks_while_scripts_and_python_warn_and_go_on(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    home, said = table_home(), []
    store = DatasetStore(home)
    record_warning(home, Slot(b"e" * 32, 7, 0), store.recipe_version("shard"), REVERSED)
    async with running([home], training={"control": False}) as [node]:
        code, screen = await at_terminal(node, "n\n", *TABLE, "--name", "own", "--approve")
        assert (code, REVERSED in screen, all_tasks(node.chain.tree)) == (DECLINED, True, ()), screen
        assert "Publish this task, and approve it despite the open finding?" in screen
        assert (
            "own budget dataset shard: epsilon 2 at delta 1e-05 (then 2 of 4 spent; that leaves budget for 2" in screen
        )
        dry = await by_command(node, *TABLE, "--name=dry", "--set=epsilon=5", "--dry-run", "--json")
        assert json.loads(dry.stdout)["own_budget"].endswith("the largest epsilon that fits is 4")
        assert "pacing dataset shard has budget for 12 such tasks at epsilon 0.99, or 24 at 0.68" in screen
        assert json.loads(dry.stdout)["pacing"]["epsilons"][1] == {"tasks": 24, "epsilon": 0.68}
        dry = await by_command(node, *TABLE, "--name=dry", "--approve", "--dry-run", "--json")
        assert REVERSED in json.loads(dry.stdout)["notes"][-1]
        for name in ("script", "program"):
            assert (await by_command(node, *TABLE, "--name", name, "--yes")).exit_code == 0
        script, program = (task.id.hex() for task in all_tasks(node.chain.tree))
        code, screen = await at_terminal(node, "n\n", "task", "approve", "script")
        assert (code, REVERSED in screen, store.ledger.entries(script)) == (DECLINED, True, ())
        assert "Approve the task despite the open finding?" in screen

    review = reviewed(home, script)
    [warning] = review.warnings
    assert (REVERSED in warning, review.has_finding) == (True, True)
    for words in ("pending",), ("approve", "script"):
        result = run("task", *words, "--home", home.root)
        assert (result.exit_code, REVERSED in " ".join(result.stdout.split())) == (0, True)
    approve_task(home, program, said.append)
    assert (said, len(store.ledger.entries(program))) == ([f"Warning from north: {warning}"], 1)
