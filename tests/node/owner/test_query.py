"""The owner sees a task's query and this site's rows before consenting, and other machines see neither."""

import json

import pytest

from bflnode.consensus.state.tables import ABSTENTIONS
from bflnode.node.cli.datasets import approval
from bflnode.node.privacy.ledger import approved_tasks
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import LOCAL_REASON, PublicMethods
from tests.node.command_line import complaint, read
from tests.node.nodes import by_command, running
from tests.node.privacy.sites import Site, founded

DICTIONARY = """
[schema]
version = 2
[schema.columns]
age = { low = 0, high = HIGH, centre = 55, scale = 10 }
pulse = { centre = 140, scale = 20 }
ward = { levels = ["east", "west", "rare"] }
ill = { levels = ["no", "yes"] }
"""

TASKS = {
    "plan": """
[[analyses]]
analysis = "describe"
columns = ["ward"]
[[analyses]]
analysis = "logistic"
outcome = "ill"
event = "yes"
formula = "age + pulse"
subset = "age >= 40"
""",
    "oldest": 'analysis = "describe"\ncolumns = ["pulse"]\nsubset = "age > 117"',
    "unknown": 'analysis = "describe"\ncolumns = ["height"]',
    "model": 'outcome = "ill"\ncolumns = ["age"]\nepsilon = 0\nsolver = "gradient"',
}

TRIALS = {
    "plan": "on your dataset table, the analysis describe has groups of fewer than 5 people",
    "oldest": "the analysis describe will fail: the filter age > 117 keeps fewer than 5",
    "unknown": "the plan was not tried",
}


def write_table(folder):
    """100 people aged 20 to 119, of whom two are in a rare ward, and the oldest seven have no pulse."""
    wards = ["rare", "rare", *["east", "west"] * 49]
    lines = [
        f"{20 + at},{70 + at % 13 if at < 93 else ''},{wards[at]},{'yes' if at % 3 else 'no'}" for at in range(100)
    ]
    (folder / "table.csv").write_text("\n".join(["age,pulse,ward,ill", *lines]))
    (folder / "dictionary.toml").write_text(DICTIONARY.replace("HIGH", "120"))
    return folder / "table.csv", "--schema", folder / "dictionary.toml"


@pytest.mark.slow
async def test_the_commands_show_the_query_and_other_machines_get_no_figures(tmp_path, monkeypatch):
    [home] = founded(tmp_path, settings="rounds = 1", init=("--approval", "automatic"))
    read("data", "add", "table", *write_table(tmp_path), "--exact", "--privacy", "optional", "--home", home.root)
    async with running([home], training={"control": False}) as [node]:

        async def ask(*words):
            result = await by_command(node, "task", *words)
            assert result.exit_code == 0, result.output
            return json.loads(result.stdout) if "--json" in words else " ".join(result.stdout.split())

        for name, text in TASKS.items():
            schema = DICTIONARY.replace("HIGH", "100" if name == "model" else "120")
            schema += "height = { centre = 170, scale = 9 }" * (name == "unknown")
            (tmp_path / "task.toml").write_text(f'name = "{name}"\nreward = 0.001\nparticipants = 3\n{text}\n{schema}')
            assert TRIALS.get(name, "") in await ask("publish", tmp_path / "task.toml", "--dry-run")
            await ask("publish", tmp_path / "task.toml", "--yes")
        pending = await ask("pending", "--json")
        assert [one["name"] for one in pending] == list(TASKS)
        plan, oldest, unknown, model = pending
        assert [(one["formula"], one["roles"], one["subset"]) for one in plan["query"]["parts"]] == [
            ("ward", {}, ""),
            ("ill == yes ~ age + pulse", {"outcome": "ill"}, "age >= 40"),
        ]
        assert plan["query"]["warnings"] == [
            "at this site the analysis describe has groups of fewer than 5 people: ward_rare (2)"
        ]
        assert "73 kept and 27 dropped (20 outside the subset, 7 incomplete)" in await ask("show", "plan")
        assert "age > 117 singles out 2 people" in await ask("pending")
        assert (unknown["dataset"], "bflnode data add" in unknown["obstacle"]) == ("", True)
        assert model["query"]["parts"][0]["formula"] == "ill ~ age"
        assert "needs your approval" in (await ask("show", "model", "--json"))["obstacle"]
        assert [(one["kept"], one["excluded"]) for one in model["query"]["filters"]] == [(81, 19)]

        methods = RpcMethods(node, "")
        public = [await PublicMethods(methods.node, "").call(name, {}) for name in ("status", "tasks")]
        assert public[0]["pending_tasks"] == []
        assert {one["obstacle"] for one in public[1]} <= {LOCAL_REASON, ""}
        assert "kept" not in json.dumps((await methods.call("status", {}))["pending_tasks"])

        assert "will stop the analysis describe before any of its counts leave" in await ask("show", "oldest")
        assert [one["option"] for one in oldest["query"]["risks"]] == [
            "--exact",
            "--allow small-filter",
            "--allow overlapping-groups",
        ]
        assert "omit --allow" in complaint(
            await by_command(node, "task", "approve", "plan", "--exact", "--allow", "x"), 1
        )
        with monkeypatch.context() as patch:
            patch.setattr(approval, "has_terminal", lambda: True)
            declined = await by_command(node, "task", "approve", "plan", "--exact")
        assert ("ward_rare (2)" in declined.stdout, approved_tasks(home)) == (True, set())
        assert (await ask("approve", "plan", "--exact", "--json"))["query"] == plan["query"]
        assert "filter age counts as missing outside 0 to 100" in await ask("approve", "model")

        for _ in range(2):
            assert "The chain has your consent" in await ask("reject", "oldest", "--allow-differencing")
        abstentions = ABSTENTIONS.scan(node.chain.tree, bytes.fromhex(oldest["task"]))
        assert [one.account for _, one in abstentions] == [node.key.account]


@pytest.mark.parametrize("is_removed", [False, True])
def test_blanket_consent_does_not_extend_to_the_further_columns_of_a_table(tmp_path, is_removed):
    site = Site(tmp_path, init=("--unit", "none"))
    site.command("data", "add", "study", tmp_path / "north.csv", "--task", 0, "--exact", "--unit", "none")
    if is_removed:
        site.command("data", "remove", "study")
    added = site.command("data", "add", "study", *write_table(tmp_path), "--force", "--confirm", "records")
    assert (added["policy"]["exact"], added["policy"]["asks_exact"]) == (False, True)
    assert any("did not cover ward," in warning for warning in added["warnings"])
    site.command("data", "policy", "study", "--exact")
    assert site.command("data", "add", "study", *write_table(tmp_path), "--force")["policy"]["exact"]
