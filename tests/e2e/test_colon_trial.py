"""The tutorial of the four hospitals on real nodes, and its notebook compared with R on the pooled rows."""

import json
import re
import sys
from pathlib import Path

import numpy as np
import pytest

from bflnode.client import connect
from bflnode.node.testnets.folder import free_ports
from tests.e2e import notebook
from tests.e2e.manual import PORTS, missing_samples, request_code, run_page, until
from tests.e2e.tutorial import ROOT

R = json.loads((ROOT / "tests/data/clinical/colon_notebook.json").read_text())
CELLS = notebook.cells(ROOT / "examples/colon/colon.ipynb")
PAGE = "docs/tutorials/hospitals.md"

EARLY_WAIT = "bflnode task result risk --wait -o early 2> progress & until test -s progress; do sleep 0.2; done; "

NOTEBOOK = f"""
cp ../examples/colon/colon.ipynb .
{sys.executable} -P {notebook.__file__} colon.ipynb publish
for name in north south east west; do
  {until("task pending --home homes/$name", "pending .*paper")}
  bflnode task approve paper --exact --allow empty-cells --home homes/$name
done
{sys.executable} -P {notebook.__file__} colon.ipynb all
"""
"""It needs one approval per site. A forked interpreter would have torch already."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The folder in which the tutorial's commands ran, with their `output`."""

    def after_arrival(command, task, site="$name"):
        return command, until(f"task pending --home homes/{site}", f"pending .*{task}") + command

    made = tmp_path_factory.mktemp("colon")
    output = run_page(
        "docs/tutorials/hospitals.md",
        made,
        ("--start", f"--start {PORTS}"),
        ("--background", f"--background {PORTS}"),
        ("bflnode decision list", until("decision list", "named .west") + "bflnode decision list"),
        ("a6d2 f38b 8db7", " ".join(map(request_code, ("south", "east", "west")))),
        ("bflnode task pending", f"{EARLY_WAIT}bflnode task pending"),
        after_arrival("bflnode task pending", "risk", "south"),
        after_arrival("bflnode task approve risk", "risk"),
        after_arrival("bflnode task approve effect", "effect"),
        ("bflnode data report -o", f"{NOTEBOOK}bflnode data report -o"),
        before=f"port={free_ports(0, 5)[0]}",
    )
    (made / "output").write_text(output)
    return made


def test_invited_hospitals_get_a_model_and_the_hazard_ratio_on_the_page(folder: Path) -> None:
    output = (folder / "output").read_text()
    (estimate,) = re.findall(r"arm = Lev\+5FU .*", (ROOT / PAGE).read_text())

    assert missing_samples(PAGE, output) == []
    assert "waiting for sites to register" in (folder / "trial/progress").read_text()
    assert ", aggregated from 4 clients" in output
    assert output.count(estimate) == 2, "once in the result, and once in the proof"


def test_the_notebook_gives_the_results_of_r_and_pays_once(folder: Path, monkeypatch, capsys) -> None:
    output = (folder / "output").read_text()

    assert re.findall(r"(Published|Reusing) task \d+ \(paper\)", output) == ["Published", "Reusing"]
    awaited = r"0 of 4 sites have registered; .* `bflnode task approve 2 --exact` at (.*?)\. The task goes on"
    assert re.findall(r"(\w+) \(", re.search(awaited, output)[1]) == ["east", "north", "south", "west"]

    monkeypatch.chdir(folder / "trial")
    names = {}
    shown = [notebook.run_cell(cell, names) for cell in CELLS]  # from the stopped home
    results = names["results"]
    assert (sum("<svg" in one for one in shown), sum("<table" in one for one in shown)) == (2, 3)
    assert results.failures == {}
    with connect("homes/west") as node:
        rounds = [len(node.rounds(task["id"])) for task in node.tasks()]
    assert rounds[2:] == [results.rounds + results.stages]
    assert rounds[2] <= 15

    assert results.keys() == ["baseline", *R["models"]]
    for name, expected in R["models"].items():
        fit = results[name]
        assert fit.nobs == expected["rows"]
        assert list(fit.params) == pytest.approx(expected["coef"], rel=1e-6)
        assert fit.cov_params().values == pytest.approx(np.array(expected["covariance"]), rel=1e-6)
        assert list(fit.hazards_test()["pvalue"]) == pytest.approx(expected["hazards_p"], rel=1e-6)
        if expected["interaction_p"] is not None:
            term = name.replace("-by-", ":")
            assert fit.wald_test(term).pvalue == pytest.approx(expected["interaction_p"], rel=1e-6)
    check_baseline(results["baseline"].findings)
    assert {"baseline-table1.csv", "baseline-survival-arm.svg"} <= {path.name for path in Path("paper").iterdir()}


def check_baseline(found) -> None:
    curves = {curve["level"]: curve["points"] for curve in found["curves"] if curve["column"] == "arm"}
    assert list(curves) == [group["level"] for group in found["table_one"]["groups"]] == list(R["arms"])
    for group, expected in zip(found["table_one"]["groups"], R["arms"].values(), strict=True):
        variables = {one["name"]: one for one in group["variables"]}
        assert group["rows"] == expected["rows"]
        for name, counts in expected["levels"].items():
            assert [level["rows"] for level in variables[name]["levels"]] == counts
        for name, moments in expected["numeric"].items():
            assert (variables[name]["mean"], variables[name]["sd"]) == pytest.approx((moments["mean"], moments["sd"]))
            assert variables[name]["quartiles"][1] == pytest.approx(moments["median"], abs=0.05 * moments["sd"])
        points = curves[group["level"]]
        steps = np.searchsorted(expected["time"], [point["time"] for point in points], side="right")
        assert len(points) >= 5
        assert [one["survival"] for one in points] == pytest.approx(np.r_[1, expected["survival"]][steps], abs=0.02)
    assert {name: found["table_one"]["differences"][name] for name in R["differences"]} == pytest.approx(
        R["differences"]
    )
    assert found["log_rank"]["chi_squared"] == pytest.approx(R["log_rank"], rel=1e-6)
