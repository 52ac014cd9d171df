"""A feasibility count on real nodes, from the sites' CSV files to the printed result and the dashboard."""

import json
import re
from pathlib import Path

from bflnode.node.config.home import Home
from tests.e2e.network import checks, run_program
from tests.node.command_line import run
from tests.node.dashboard.test_public_pages import visitor

NETWORK = """
epsilon = 4

[[analyses]]
name = "old"
analysis = "describe"
subset = "age >= 80 and rhythm == af"
columns = ["age"]

[[analyses]]
name = "nobody"
analysis = "describe"
subset = "age > 110"
columns = []

[schema.columns]
age = { centre = 80, scale = 10 }
rhythm = { levels = ["af", "sinus"] }
"""


def test_three_sites_count_patients_with_two_visits_each_without_consent_to_exact_sums(tmp_path: Path) -> None:
    (sites := tmp_path / "sites").mkdir()
    (sites / "network.toml").write_text(NETWORK)
    for site in ("east", "north", "south"):
        rows = [f"{site}{number},{60 + number % 40},{'af' if number < 200 else 'sinus'}\n" for number in range(400)]
        (sites / f"{site}.csv").write_text("".join(["patient,age,rhythm\n", *rows, *rows]))
    options = ("--sites", str(sites), "--unit", "patient", "--keep", str(tmp_path / "net"), "--json")

    report = json.loads(run_program("testnet", "run", *options))

    assert set(checks(report).values()) == {True}
    old, nobody = report["analysis"]["analyses"]
    assert (abs(old["rows_used"] - 300) < 30, nobody["rows_used"] < 20) == (True, True)  # over six deviations
    home, count = Home(tmp_path / "net" / "east"), rf"{old['rows_used']} \(95 % noise interval \d+ to \d+\) at 3 sites"
    assert re.search(count, run("task", "result", "--home", home.root, "-o", tmp_path / "count.proof").stdout)
    with visitor(home) as browser:
        page = browser.get(f"/tasks/{report['analysis']['task']}").text
    assert re.search(count, page)
    assert "Columns, with 95 % noise intervals" in page
