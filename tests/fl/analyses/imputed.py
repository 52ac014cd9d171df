"""The regressions that tests/data/clinical/imputation.R fits with mice, and sites that run them."""

import json
from dataclasses import replace

from bflnode.node.tasks.analysis_settings import implied_settings
from tests.fl.analyses.clinical import FOLDER, PlannedStudy

MICE = json.loads((FOLDER / "imputation.json").read_text())

PBC = {"analysis": "cox", "outcome": "death", "event": 1, "time": "time"}
PIMA = {"subset": "bmi > 0"}
DIABETES = {"analysis": "logistic", "outcome": "type", "event": "Yes"}
MODELS = {
    "cox": ("pbc", {**PBC, "formula": "age + log(bili) + albumin + log(chol) + log(copper) + log(ast)"}),
    "logistic": ("pima", {**DIABETES, **PIMA, "formula": "glu + bp + skin + bmi + age"}),
    "linear": ("pima", {"analysis": "linear", "outcome": "bmi", "formula": "skin + bp + type", "site_effects": False}),
    "poisson": (
        "pima",
        {"analysis": "poisson", "outcome": "npreg", **PIMA, "formula": "skin + bp + age", "site_effects": False},
    ),
}


class ImputedStudy(PlannedStudy):
    def planned_task(self, *analyses):
        return replace(super().planned_task(*analyses), rounds=implied_settings({"analyses": analyses})["rounds"])
