"""Runs every analysis on an untidy table, and measures its distance from the results of `untidy.R`."""

from unittest.mock import patch

import numpy as np

from bflnode.fl.analyses.imputation import regression
from tests.fl.analyses.clinical import FOLDER
from tests.fl.analyses.imputed import ImputedStudy
from tests.fl.analyses.sites import Study

STORED = FOLDER / "untidy.json"

TOLERANCES = {
    "estimate": 1e-5,
    "standard error": 1e-5,
    "mixed estimate": 1e-3,
    "mixed standard error": 1e-3,
    "imputed estimate": 0.8,
    "imputed standard error": 0.5,
    "other figure": 1e-5,
    "count": 0,
    "outside its bounds": 1e-8,
    "quartile": 1 / 3,
    "survival": 0.02,
    "AUC": 0.01,
}
"""Estimates are in standard errors. Those of imputation allow for the Monte Carlo error of 20 imputations."""

DEATH = "Surv(months, died == 1)"
TREATED = {"name": "treated", "analysis": "logistic", "formula": "arm == drug ~ age + smoker", "site_effects": False}
FITS = {
    "linear": {"analysis": "linear", "formula": "score ~ arm + load + log(titre) + stage + marker + ward"},
    "logistic": {"analysis": "logistic", "formula": "ill == 1 ~ arm + age + smoker + titre + stage + arm:age"},
    "poisson": {
        "analysis": "poisson",
        "formula": "visits ~ age + stage + ward",
        "offset": "log(months)",
        "errors": "robust",
    },
    "cox": {"analysis": "cox", "formula": f"{DEATH} ~ arm + age + stage + assay"},
    "age_scale": {"analysis": "cox", "formula": "Surv(entry_age, exit_age, died == 1) ~ arm + setting"},
    "weighted_linear": {"analysis": "linear", "formula": "score ~ age + arm", "weights": "weight", "errors": "model"},
    "weighted_logistic": {
        "analysis": "logistic",
        "formula": "ill == 1 ~ age + smoker",
        "weights": "weight",
        "site_effects": False,
    },
    "weighted_cox": {"analysis": "cox", "formula": f"{DEATH} ~ arm + age", "weights": "weight"},
}
IMPUTED = {
    "one_column": {"analysis": "linear", "formula": "score ~ setting + marker", "site_effects": False},
    "survival": {"analysis": "cox", "formula": f"{DEATH} ~ age + albumin"},
    "two_columns": {"analysis": "linear", "formula": "score ~ setting + marker + albumin + age"},
}
TABLE_ONE = {
    "analysis": "describe",
    "by": "arm",
    "columns": ["age", "load", "assay", "titre", "marker", "visits", "stage", "regimen", "ward"],
    "outcome": "died",
    "event": 1,
    "time": "months",
}


def weighted_survival(table):
    cut = float(np.median(table["months"][table["died"] == 1]))
    model = {"analysis": "cox", "formula": f"{DEATH} ~ arm", "weights": {"propensity": "treated"}}
    return model | {"site_effects": False, "hazard_cuts": [cut]}


def repeatable_draws():
    """Draws normally follow from the sums' last bits, which differ between CPUs. Here they follow from the round."""

    def digest(state):
        return b"%d" % min(state.rounds, state.arrays.get("sweeps", [15])[0] + 1)

    return patch.object(regression, "sweep_digest", digest)


def regressions(table, expected):
    """Yields each figure's kind, name and error. A withheld figure has the kind "withheld"."""
    study = ImputedStudy(table)
    fits = {name: study.fit(analysis)[0] for name, analysis in FITS.items()}
    fits["propensity"] = study.fit(TREATED, weighted_survival(table))[1]
    for name, found in fits.items():
        yield from _coefficients(name, found, expected["fits"][name])
    terms = fits["propensity"].get("balance", {}).get("terms", ())
    figures = {
        "balance": [[one["smd_unweighted"], one["smd_weighted"]] for one in terms],
        "hazards_tests": [one["chi_squared"] for one in fits["cox"]["hazards_tests"]],
        "residual_sd": fits["weighted_linear"]["metrics"].get("residual_sd"),
    }
    for name, values in figures.items():
        yield ("other figure", name, _relative(values, expected[name])) if values else ("withheld", name, 0)
    clinics = ImputedStudy(table | {"site": 3 * table["site"] + np.arange(len(table["site"])) % 3})
    mixed = clinics.fit({"analysis": "linear", "formula": "visits ~ age + arm", "site_effects": "random"})[0]
    yield from _coefficients("mixed", mixed, expected["mixed"], "mixed ")


def imputations(table, expected):
    for name, analysis in IMPUTED.items():
        with repeatable_draws():
            found = ImputedStudy(table).fit(analysis | {"imputations": 20})[0]
        yield from _coefficients(name, found, expected["imputed"][name], "imputed ")


def descriptions(table, expected):
    found = ImputedStudy(table).fit(TABLE_ONE)[0]
    yield "other figure", "log_rank", _relative(found["log_rank"]["chi_squared"], expected["log_rank"])
    groups = {"all": found["variables"]} | {one["level"]: one["variables"] for one in found["table_one"]["groups"]}
    curves = {one["level"] or "all": one for one in found["curves"]}
    for level, variables in groups.items():
        own = expected["groups"][level]
        for one in variables:
            if one["name"] in own["numbers"]:
                yield from _summary(one, *own["numbers"][one["name"]])
            for cell, count in zip(one["levels"], own["levels"].get(one["name"], ()), strict=False):
                yield "withheld" if cell["rows"] is None else "count", one["name"], abs((cell["rows"] or 0) - count)
        yield from _curve(curves[level], own) if level in curves else [("withheld", "curve", 0)]


def evaluations(table, expected):
    model = {"decision.weight": np.float32([[0], [0.3]]), "decision.bias": np.float32([0, -2])}
    found = Study({"titre": np.log(table["titre"])}, table["ill"] == 1, table["site"]).run("evaluate", model)
    yield "AUC", "titre", abs(found["metrics"]["auc"] - expected["auc"])


def _coefficients(name, found, expected, prefix=""):
    if found["status"] != "finished":
        yield "withheld", f"{name}: {found['failure']}", 0
        return
    terms = [one for one in found["coefficients"] if one["term"] != "(Intercept)"]
    for term, value, error in zip(terms, expected["coef"], expected["se"], strict=True):
        yield f"{prefix}estimate", name, abs(term["coef"] - value) / error
        yield f"{prefix}standard error", name, _relative(term["se"], error)


def _summary(variable, mean, deviation, *quartiles):
    name = variable["name"]
    yield "other figure", name, _relative([variable["mean"], variable["sd"]], [mean, deviation])
    for value, (low, high) in zip(quartiles, variable.get("quartile_bounds", ()), strict=False):
        yield "outside its bounds", name, max(0, low - value, value - high)
    if "quartiles" in variable:
        yield "quartile", name, _relative(quartiles, variable["quartiles"])
    else:
        yield "withheld", f"quartiles of {name}", 0


def _curve(curve, expected):
    for point in curve["points"]:
        exact = [1, *expected["survival"]][np.searchsorted(expected["times"], point["time"], side="right")]
        yield "survival", "curve", abs(point["survival"] - exact)
    if "median_bounds" in curve:
        (low, high), median = curve["median_bounds"], expected["median"] or np.inf
        yield "outside its bounds", "median survival", float(not low <= median <= (high or np.inf))


def _relative(values, expected):
    return float(np.max(np.abs(np.subtract(values, expected)) / np.maximum(np.abs(expected), 1e-12)))
