"""Three real nodes run a plan, of which one site objects to one analysis."""

import json
import subprocess

import numpy as np
import pytest

from bflnode.node.config.home import Home
from tests.e2e.network import DEADLINE_S, checks, command
from tests.fl.analyses.sites import patients, values_of
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import HOSTILE, visitor

SITES = ("east", "north", "south")

NETWORK = """
name = "trial"
founders = ["east", "north", "south"]
rounds = 2

[[analyses]]
name = "by-arm"
analysis = "linear"
formula = "age"
by = "arm"
site_effects = false

[[analyses]]
name = "dosed"
analysis = "linear"
formula = "age + dose"
site_effects = false

[schema]
version = 2
target = "days"
numeric_target = { centre = 20, scale = 10 }

[schema.columns]
age = { centre = 60, scale = 10 }
dose = { centre = 3, scale = 2 }
arm = { levels = ["control", "drug"] }
"""


def test_a_plan_survives_an_anonymous_objection_and_its_result_is_proven(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    columns, _, site, days = patients()
    dose = np.where(np.arange(len(days)) == 4, 10_000, days % 7)
    (folder := tmp_path / "clinics").mkdir()
    (folder / "network.toml").write_text(NETWORK)
    rows = np.column_stack([columns["age"], dose, columns["arm"], days])
    for index, name in enumerate(SITES):
        (folder / f"{name}.csv").write_text("\n".join(["age,dose,arm,days", *map(",".join, rows[site == index])]))

    arguments = command("testnet", "run", "--sites", str(folder), "--analysis", "linear", "--keep", "net", "--json")
    report = json.loads(subprocess.run(arguments, capture_output=True, timeout=DEADLINE_S, check=False).stdout)

    assert [name for name, has_passed in checks(report).items() if not has_passed] == ["analysis"]
    found = read("task", "result", "trial", "--home", "net/east")
    assert (found["rounds"], found["stages"], found["round"]) == (2, 3, 5)
    assert [one["failure"] for one in found["analyses"]] == [None, None, "objected"]
    for one in found["analyses"][:2]:
        is_member = columns["arm"] == one["level"]
        assert values_of(one, "coef") == pytest.approx(np.polyfit(columns["age"][is_member], days[is_member], 1))
    assert read("proof", "check", found["proof"], "--trust", found["trust"])["proven"]["analyses"] == found["analyses"]
    shown = {name: run("task", "result", "trial", "--home", f"net/{name}") for name in SITES}
    assert [name for name in SITES if "stands alone in dose" in shown[name].stderr] == ["north"]
    assert shown["north"].stdout == shown["south"].stdout
    assert "by-arm (arm = drug): Linear regression of days" in shown["north"].stdout
    with visitor(Home(tmp_path / "net" / "north")) as browser:
        page = browser.get(f"/tasks/{found['task']}").text
    assert (page.count("<h3>Estimates"), "a site objected" in page, "leverage" in page) == (2, True, False)
    assert HOSTILE not in page
