"""Plays the tasks that `record` does not find in the tests: all options, evaluations, class means and gam."""

from dataclasses import replace
from itertools import product

import numpy as np

from bflnode.fl.data.manifest import EncoderSpec, Preprocessing, TaskManifest
from bflnode.fl.engines import engine_for
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.sums.engine import RoundResult, RoundStart
from bflnode.fl.sums.ring import encode, total
from bflnode.fl.sums.task import CLASS_MEANS, SumTask
from tests.fl.analyses import untidy_study as untidy
from tests.fl.analyses.clinical import PlannedStudy, read
from tests.fl.analyses.imputed import ImputedStudy
from tests.fl.analyses.private import test_private_analyses as private
from tests.fl.analyses.sites import Study, patients
from tests.fl.sums.class_means.test_class_means import CLASSES, DIMENSION, embeddings, site
from tests.fl.sums.gam import tables as gam
from tests.fl.sums.untidy import untidy_table

MODELS = {
    "describe": {"columns": ["x", "stage"], "outcome": "status", "event": 1, "time": "time"},
    "linear": {"formula": "score ~ x + stage"},
    "logistic": {"formula": "ill == 1 ~ x + stage"},
    "poisson": {"formula": "visits ~ x + stage"},
    "cox": {"formula": "Surv(time, status == 1) ~ x + stage"},
}

PROPENSITY = {"name": "treated", "analysis": "logistic", "formula": "stage == late ~ x"}

SETTINGS = {
    "subset": {"subset": "half == even"},
    "by": {"by": "half"},
    "strata": {"strata": "half"},
    "per_site": {"per_site": True},
    "offset": {"offset": "log(weight)"},
    "weights": {"weights": "weight"},
    "propensity": {"weights": {"propensity": "treated"}},
    "imputations": {"imputations": 3},
    "complete_rows": {"complete_rows": ["x", "weight"]},
    "censor_at": {"censor_at": 8},
    "entry": {"entry": "entry"},
    "hazard_cuts": {"hazard_cuts": [8], "site_effects": "none"},
}
"""An option such as "errors=robust" needs no entry."""


def play_options() -> None:
    """Run the analyses among three sites, or among more for random intercepts."""
    table = dict(read("generated"))
    table |= {"site": table["id"] % 3, "half": np.where(table["id"] % 2, "odd", "even")}
    incomplete = table | {"x": np.where(np.arange(len(table["x"])) % 7, table["x"], np.nan)}
    tables = {"imputations": incomplete, "complete_rows": incomplete, "site_effects=random": read("generated")}
    for name, kind in ANALYSIS_KINDS.items():
        for option in sorted(kind.options):
            settings = SETTINGS.get(option) or dict([option.split("=")])
            study = PlannedStudy(tables.get(option, table), has_unit="clustered" in option)
            earlier = [PROPENSITY] if option == "propensity" else []
            if (name, option) != ("cox", "site_effects=none"):  # which needs hazard_cuts
                study.fit(*earlier, {"analysis": name, **MODELS[name], **settings})


def play_untidy_tables() -> None:
    """Run the corrections of version 3, and the private analyses."""
    for seed in (0, 2, 4):
        study = ImputedStudy(table := untidy_table(seed, 600))
        study.fit(untidy.TABLE_ONE | {"columns": ["load", "assay", "visits"]})
        study.fit(untidy.TREATED, untidy.weighted_survival(table))
        study.fit(*(one for one in untidy.FITS.values() if "weights" in one))
        study.fit(untidy.IMPUTED["two_columns"] | {"imputations": 2})
    private.run(private.clinic(), "describe")
    scored, model = private.sample("binary")
    private.run(scored, "evaluate", model)


def play_fourth_version() -> None:
    """Run every analysis, and the count of contradicting sites with each solver."""
    table = dict(read("generated"))
    three = table | {"site": table["id"] % 3}
    for name, model in MODELS.items():
        PlannedStudy(three).fit({"analysis": name, **model})
    for sites, options in ((three, {}), (three, {"errors": "robust"}), (table, {"site_effects": "random"})):
        reversed_site = sites | {"ill": np.where(sites["site"] == sites["site"][0], 1 - sites["ill"], sites["ill"])}
        PlannedStudy(reversed_site).fit({"analysis": "logistic", **MODELS["logistic"], **options})
    play_evaluations(1)
    private.run(private.clinic(), "describe")
    scored, model = private.sample("binary")
    private.run(scored, "evaluate", model)


def play_class_means() -> None:
    """Run all three rounds with little and with much noise, also after a failed round."""
    shard = site(embeddings(300, 1))
    encoder = EncoderSpec(name="own", digest="0" * 64, modality="text", dimension=DIMENSION, size=8, pooling="mean")
    manifest = TaskManifest(class_names=shard.train.class_names, preprocessing=Preprocessing(encoder=encoder))
    model = {"architecture_id": f"linear/1x1x{DIMENSION}/{CLASSES}", "manifest": manifest.to_bytes()}
    engine = engine_for(SumTask(method=CLASS_MEANS, rounds=3, is_private=True, **model))
    generator = np.random.default_rng(0)
    for noise, rounds in product((0.3, 2.0, 7.0, 50.0), ((1, 2, 3), (2, 3), (1, 3))):
        result = RoundResult({})
        for number in rounds:
            start = RoundStart(number, result.model, result.state)
            statistic = engine.statistic(start, shard)
            vector = encode(generator.normal(statistic.values, noise * statistic.sensitivity), noise**2)
            result = engine.advance(start, total([vector.tobytes()], engine.length))


def play_evaluations(samples: int = 16) -> None:
    """Score a model on many samples. An evaluation has so few figures that two formulas often agree in all."""
    model = {"decision.weight": np.float32([[0], [0.04]]), "decision.bias": np.float32([0, -2.5])}
    for seed in range(samples):
        columns, died, sites, _ = patients(300 + 37 * seed, seed)
        Study({"age": columns["age"]}, died, sites).run("evaluate", model)


def play_gam() -> None:
    """Each kind of target, with one row per person and with several."""
    for classes, rows_per_person in ((1, 1), (2, 1), (2, 3), (3, 3)):
        data, _ = gam.sample(classes, 9000, offset=-1.0)
        units = np.arange(len(data), dtype=np.uint64) // rows_per_person
        gam.fitted(gam.schema_of(classes), replace(data, units=units))
