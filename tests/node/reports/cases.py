"""Small analyses that together give every caution. Those of version 2 also run with the code of 0.4.0.

`released_notes.json` is the output of this script, run with a checkout of that release installed and on PYTHONPATH.
"""

import json
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from benchmarks.private_analyses import simulate
from bflnode.fl.tables.schemas.columns import NumberColumn
from tests.fl.analyses.clinical import PlannedStudy
from tests.fl.analyses.private.test_private_analyses import clinic, planned, run, sample
from tests.fl.analyses.sites import Study, patients
from tests.fl.analyses.test_changes import USUAL, imported

ROW = np.arange(300)
LINEAR = {"analysis": "linear", "formula": "score ~ arm + age"}
CLUSTERED = LINEAR | {"errors": "clustered"}
SURVIVAL = {"outcome": "died", "event": 1, "time": "time"}
COX = {"analysis": "cox", "formula": "arm", **SURVIVAL}


def trial(**changed):
    columns, died, site, time = patients()
    score = np.random.default_rng(1).normal(size=len(ROW))
    table = columns | {"died": died * 1.0, "site": site, "time": time, "score": score} | changed
    return PlannedStudy(table, has_unit="id" in table)


def fitted(study, *analyses, version=2):
    study.version = version
    return study.run_task(study.planned_task(*analyses))


def without(study, field):
    """The first site's dataset lacks a field."""
    shard = study.shards[0]
    train, test = (replace(part, **{field: None}) for part in (shard.train, shard.test))
    study.shards[0] = replace(shard, train=train, test=test, unit="")
    return study


def untidy(method, **settings):
    with TemporaryDirectory() as folder:
        study = imported(Path(folder), [USUAL | {"Sepsis": 16}] * 3, visits=4, first_age=130)
    return without(study, "changes").run(method, **settings)


def unequal_sites():
    """The fourth site has no events, and the fifth no rows in the subset."""
    site = ROW % 5
    study = trial(site=site, died=(site < 3) * (ROW < 45) * 1.0, centre=site * 1.0)
    return fitted(study, COX | {"formula": "arm + age + score", "subset": "centre < 4"})


def subgroups():
    """The late ward lacks the first stage, and the third ward is too small."""
    ward = np.where(ROW < 9, "small", np.where((patients()[0]["stage"] != "I") & (ROW > 170), "late", "early"))
    analysis = CLUSTERED | {"name": "wards", "formula": "score ~ stage", "by": "ward", "subset": "score > -9"}
    return fitted(trial(ward=ward), analysis)


def equal_sites():
    table = {"site": ROW // 30, "score": np.sin(ROW % 30), "age": ROW % 30 * 1.0}
    return fitted(PlannedStudy(table), LINEAR | {"formula": "score ~ age", "site_effects": "random"})


def unbalanced():
    """The fourth site has only controls, and the chance of treatment is far from log-linear in the dose."""
    dose = np.exp(np.random.default_rng(2).uniform(0, 4, len(ROW)))
    is_treated = (ROW % 4 < 3) & ((dose < 6) | (ROW % 5 == 0))
    study = trial(site=ROW % 4, dose=dose, arm=np.where(is_treated, "drug", "control"))
    model = {"name": "treated", "analysis": "logistic", "formula": "arm == drug ~ dose", "site_effects": False}
    weighted = LINEAR | {"weights": {"propensity": "treated"}, "site_effects": False, "subset": "age > 48"}
    return fitted(study, model, weighted, version=3)


def suspected_code():
    """The follow-up time has a suspected code too, but the model does not use it."""
    study = trial(age=np.where(ROW % 10, patients()[0]["age"], 999))
    columns = (replace(one, suspect=(999,)) if one.name in ("age", "time") else one for one in study.schema.columns)
    study.schema = replace(study.schema, columns=tuple(columns))
    study.shards = [replace(shard, schema=study.schema.to_bytes()) for shard in study.shards]
    return fitted(study, LINEAR, version=3)


def reversed_site():
    age = patients()[0]["age"]
    is_ill = (age > np.median(age)) != (ROW % 7 == 0)
    study = trial(site=ROW % 4, ill=1.0 * (is_ill != (ROW % 4 == 0)))
    return fitted(study, {"analysis": "logistic", "formula": "ill == 1 ~ age"}, version=4)


def evaluation(kind):
    study, model = sample(kind, 600)
    units = np.arange(199, dtype=np.uint64) // 2
    study.shards = [replace(shard, test=replace(shard.test, units=units)) for shard in study.shards]
    return study.run("evaluate", model)


def private_evaluation(kind):
    study, model = sample(kind)
    return run(study, "evaluate", model)


def private_description():
    study = clinic()
    age = NumberColumn(name="age", centre=70, scale=4)
    study.schema = replace(study.schema, columns=(age, *study.schema.columns[1:]))
    study.shards = [replace(shard, schema=study.schema.to_bytes()) for shard in study.shards]
    return run(study, "describe")


def private_without_rows():
    task, shards = planned(clinic(), {"subset": "age > 500", "columns": ["age"]})
    return simulate(task, shards, {}, 1, 0)[0]


CASES = {
    "untidy": lambda: untidy("logistic"),
    "untidy description": lambda: untidy("describe"),
    "untidy version 1": lambda: untidy("logistic", version=1),
    "curves of version 1": lambda: Study(*patients()).run("cox", version=1),
    "no person column": lambda: fitted(trial(), CLUSTERED | {"formula": "score ~ arm + spline(age, 50, 60, 70)"}),
    "some person columns": lambda: fitted(without(trial(id=ROW % 150), "units"), CLUSTERED),
    "few persons": lambda: fitted(trial(id=ROW % 45), CLUSTERED | {"formula": "score ~ age"}),
    "repeated events": lambda: fitted(trial(id=ROW % 150, start=ROW % 2 / 2), COX | {"entry": "start"}),
    "unequal sites": unequal_sites,
    "equal sites": equal_sites,
    "per site": lambda: fitted(trial(site=np.where(ROW < 6, 4, ROW % 4)), LINEAR | {"per_site": True}),
    "subgroups": subgroups,
    "propensity": lambda: fitted(
        trial(),
        {"name": "treated", "analysis": "logistic", "formula": "age", "outcome": "arm", "event": "drug"},
        COX | {"name": "weighted", "weights": {"propensity": "treated"}},
    ),
    "suspected code": suspected_code,
    "balance": unbalanced,
    "reversed site": reversed_site,
    "imputation": lambda: fitted(trial(age=np.where(ROW < 70, np.sin(ROW), np.nan)), LINEAR | {"imputations": 5}),
    "table 1": lambda: fitted(
        trial(group=np.repeat(list("ABCD"), [130, 124, 40, 6])),
        {"analysis": "describe", "columns": ["age"], "by": "group", **SURVIVAL},
    ),
    "two classes": lambda: evaluation("binary"),
    "three classes": lambda: evaluation("classes"),
    "private classes": lambda: private_evaluation("binary"),
    "private errors": lambda: private_evaluation("numeric"),
    "private description": private_description,
    "private without rows": private_without_rows,
}


@cache
def result(case):
    """The findings as a node sends them."""
    found = json.loads(json.dumps(CASES[case]()))
    assert found["status"] == "finished", found["message"]
    return found


def parts(found):
    return [found, *found["analyses"]]


if __name__ == "__main__":
    released = [case for case in CASES if case not in ("balance", "suspected code", "reversed site")]
    print(json.dumps({case: [one["notes"] for one in parts(result(case))] for case in released}, indent=1))
