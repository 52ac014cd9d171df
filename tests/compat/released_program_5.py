"""A program written against the Python API of 0.4.0: `python released_program_5.py FOLDER`. It is not changed any more.

FOLDER is the unpacked "consortium" archive. The program reads results, predicts with exported models and handles
errors. If the network runs, it also publishes, cancels and waits. It prints nothing but its findings as JSON.
"""

import csv
import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

import bflnode
from bflnode import client, studies

FOLDER = Path(sys.argv[1])

COX = "Surv(days, status == dead) ~ arm + age"

REPORTED: list[str] = []

NODE = studies.connect(FOLDER / "south", report=REPORTED.append)


def raised(kind: type[Exception], function: Callable[..., object], *arguments: Any, **options: Any) -> Any:
    """The exception that a call must raise."""
    try:
        function(*arguments, **options)
    except kind as error:
        return error
    raise AssertionError(f"{function} with {arguments} {options} raised no {kind.__name__}")


def infer(results: studies.Results) -> dict[str, float]:
    """Use the results of a plan as those of statsmodels."""
    assert (list(results), results.failures) == (["baseline", "hazards", "odds", "rates"], {})
    raised(KeyError, lambda: results["absent"])
    raised(studies.StudyError, lambda: results.params)
    raised(studies.InferenceError, lambda: results["baseline"].params)
    fit = results["hazards"]
    assert (type(fit.params), type(fit.conf_int()), fit.nobs) == (studies.Series, studies.Frame, 399)
    assert np.allclose(fit.params / fit.bse, fit.tvalues)
    assert np.allclose(np.diag(fit.cov_params()), fit.bse**2)
    assert np.allclose(fit.conf_int().to_numpy().mean(axis=1), fit.params)
    test = fit.wald_test("age")
    assert (type(test), test.df_num, test.df_denom) == (studies.WaldTest, 1, None)
    assert np.allclose([test.pvalue, fit.wald_test_terms().loc["age", "pvalue"]], fit.pvalues["age"])
    assert np.isclose(fit.contrast({"age": 10})["coef"], 10 * fit.params["age"])
    assert np.allclose(abs(fit.with_reference("arm", "placebo")["coef"]), abs(fit.params.iloc[0]))
    assert list(fit.hazards_test().columns) == ["statistic", "pvalue", "df_constraint"]
    assert list(results["odds"].spline_curve("age", [50, 70], 60).index) == [50, 70]
    assert all(isinstance(note, str) for note in fit.findings["notes"])
    return dict(np.exp(fit.params).to_dict())


def present(results: studies.Results) -> dict[str, list[str]]:
    """Make tables and figures; the names of the saved files, with the columns of the tables."""
    summary, table = results.summary(), results.table_one()
    assert ("placebo" in summary.as_text(), "<table" in summary.as_html()) == (True, True)
    assert all(isinstance(one, studies.ResultTable) for one in (table, *summary.tables, *results.tables.values()))
    assert all(isinstance(note, str) for one in summary.tables for note in one.notes)
    assert all("placebo" in text for text in (table.to_text(), table.to_html(), table.to_csv(formatted=True)))
    assert "placebo" in studies.Summary(json.loads(json.dumps(results.findings))).as_text()
    figure = results["hazards"].plot("survival", "arm")
    assert (type(figure), figure.kind, figure.subject) == (studies.Figure, "survival", "arm")
    raised(studies.SettingsError, results.figures, ["absent"])
    raised(studies.StudyError, results.plot, "calibration")
    figure.save(FOLDER / "survival.svg")
    raised(FileExistsError, figure.save, FOLDER / "survival.svg")
    paths = results.save(FOLDER / "paper")
    return {one.name: next(csv.reader(one.read_text().splitlines())) if one.suffix == ".csv" else [] for one in paths}


def prepare(study: studies.Study) -> None:
    """Make mistakes, and ask for the cost."""
    raised(studies.StudyError, studies.connect, FOLDER / "absent")
    raised(studies.StudyError, NODE.task, "absent")
    raised(studies.StudyError, NODE.task, "forest")
    raised(studies.SettingsError, NODE.study, "trial", FOLDER / "absent.toml")
    raised(studies.SettingsError, study.plan().publish)
    raised(studies.SettingsError, study.cox, f"{COX} + absent")
    for settings in ({"epsilon": 1}, {"rounds": 0}, {"surprise": 1}):
        assert isinstance(raised(studies.SettingsError, study.cox, COX, **settings), ValueError)
    quote = study.plan("quoted").cox(COX).dry_run()
    assert (type(quote), quote.name, quote.existing) == (studies.Quote, "quoted", None)
    assert quote.obstacle == "" or "chain upgrade" in quote.obstacle  # the stopped homes have edition 5
    assert quote.cost == quote.details["cost"] / 10**6 > 0
    assert all(isinstance(note, str) for note in quote.details["notes"])
    assert "quoted" in repr(quote)
    assert study.plan(reward=10**6).cox(COX).dry_run().obstacle


def approve(task: studies.AnalysisTask) -> None:
    """Consent at each site; the command fails until the site has the task."""
    for site in ("north", "south", "east", "west"):
        options = ["--exact", "--data", "trial", "--home", str(FOLDER / site)]
        command = [sys.executable, "-m", "bflnode.node.cli", "task", "approve", task.name, *options]
        assert any(subprocess.run(command, stdout=sys.stderr, check=False).returncode == 0 for _ in range(20))


def publish(study: studies.Study) -> dict[str, float]:
    """Publish three tasks: one is cancelled, one has too few rounds, and one gives hazard ratios."""
    raised(studies.PublicationError, study.cox, COX, reward=10**6)
    dropped = study.describe(["age"], name="dropped")
    raised(TimeoutError, dropped.wait, 0)
    raised(studies.PublicationError, studies.connect(FOLDER / "north").task("plan").cancel)
    dropped.cancel()
    assert dropped.status == dropped.progress() == "cancelled"
    raised(studies.StudyError, dropped.wait, 0)
    plan = study.plan().cox(COX, report_times=[100, 200, 300])
    task, short = plan.publish(), study.cox(COX, report_times=[100, 200, 300], name="short", rounds=3)
    assert any(task.name in line for line in REPORTED)
    assert (plan.publish().id, plan.dry_run().existing.number, plan.dry_run().cost) == (task.id, task.number, 0)
    approve(short)
    approve(task)
    assert raised(studies.AnalysisFailed, short.wait, 300).failure == "not_converged"
    return dict(np.exp(task.wait(300).params).to_dict())


def predict(task: str, file: str) -> list[str]:
    """The classes that an exported model predicts for a file."""
    model = bflnode.load_model(FOLDER / "results" / f"{task}.described")
    return [model.class_names[index] for index in model(model.read(FOLDER / "sites" / file)).argmax(1)]


def main() -> dict[str, Any]:
    """Do all that the state of the network allows."""
    study, results = NODE.study("trial"), NODE.task("plan").wait(0)
    assert {"plan", "counts", "again"} <= {task.name for task in NODE.tasks()}
    prepare(study)
    found = {"ratios": infer(results), "files": present(results)}
    with client.connect(FOLDER / "south") as node:
        if node.is_running:
            return found | {"published": publish(study)}
        best = node.task("adam")["selection"]["best"]
    raised(studies.PublicationError, study.cox, COX)  # edition 5 takes no new task
    raised(studies.UnreachableError, NODE.task("again").wait)
    name = study.plan().cox(COX).dry_run().name
    return found | {"best": best, "name": name, "wards": predict("forest", "north-wards.csv")}


if __name__ == "__main__":
    print(json.dumps(main()))
