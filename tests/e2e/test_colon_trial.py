"""The colon trial's notebook on four real nodes, compared with R on the pooled rows."""

import json
import re
import sys
from pathlib import Path

import numpy as np
import pytest

from bflnode.client import connect
from tests.e2e import notebook
from tests.e2e.tutorial import ROOT, SCRIPTS, run_founding

R = json.loads((ROOT / "tests/data/clinical/colon_notebook.json").read_text())
CELLS = notebook.cells(ROOT / "examples/colon/colon.ipynb")


def test_the_notebook_needs_one_import_one_approval_and_no_override() -> None:
    script = (SCRIPTS / "colon_trial.sh").read_text()

    assert [script.count(text) for text in ("--data ", "data add", "approve", "--exact", "--allow")] == [1, 0, 1, 1, 0]


def test_the_notebook_gives_the_results_of_r_and_pays_once(tmp_path: Path, monkeypatch, capsys) -> None:
    run = f"{sys.executable} -P {notebook.__file__} colon.ipynb"  # a forked interpreter would have torch already
    output = run_founding("colon_trial.sh", tmp_path, notebook=run)

    assert (output.count("Published task paper"), output.count("Reusing task paper")) == (1, 1)
    awaited = r"0 of 4 sites have registered; .* `bflnode task approve 1 --exact` at (.*?)\. The task goes on"
    assert re.findall(r"(\w+) \(", re.search(awaited, output)[1]) == ["east", "north", "south", "west"]

    monkeypatch.chdir(tmp_path / "trial")
    names = {}
    shown = [notebook.run_cell(cell, names) for cell in CELLS]  # from the stopped home
    results = names["results"]
    assert (sum("<svg" in one for one in shown), sum("<table" in one for one in shown)) == (2, 5)
    assert results.failures == {}
    with connect("homes/west") as node:
        rounds = [len(node.rounds(task["id"])) for task in node.tasks()]
    assert rounds == [1, results.rounds + results.stages]
    assert sum(rounds) <= 16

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
