"""Options that cannot be combined are refused, and data that cannot be used fails with a reason."""

from types import SimpleNamespace

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.fitting import Fit, iterate
from bflnode.fl.analyses.likelihoods import Likelihood
from bflnode.fl.analyses.state import State
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.tables.checks.changes import REPEATED
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.publishing.propensity import with_propensity_models
from bflnode.node.tasks.plans import plan_of
from bflnode.node.tasks.task_file import TaskSettings
from tests.fl.analyses.clinical import PlannedStudy, read
from tests.fl.analyses.sites import Study, values_of

TABLE = read("generated")
ROW = np.arange(len(TABLE["site"]))
THREE_SITES = {**TABLE, "site": TABLE["id"] % 3}

LOGISTIC = {"analysis": "logistic", "formula": "ill == 1 ~ x + arm"}
POISSON = {"analysis": "poisson", "formula": "visits ~ x"}
LINEAR = {"analysis": "linear", "formula": "score ~ x"}
COX = {"analysis": "cox", "formula": "Surv(time, status == 1) ~ x"}
TREATED = {"name": "treated", "analysis": "logistic", "formula": "stage == late ~ x + extra"}
WEIGHTED = {"analysis": "linear", "formula": "score ~ stage", "weights": {"propensity": "treated"}}
RANDOM, PIECEWISE = {"site_effects": "random"}, {"site_effects": False, "hazard_cuts": [8]}


@pytest.mark.parametrize(
    ("analyses", "message"),
    [
        ([LOGISTIC | RANDOM | {"errors": "clustered"}], "random site intercepts take neither"),
        ([LINEAR | RANDOM | {"weights": "weight", "errors": "model"}], "random site intercepts take neither"),
        ([COX | RANDOM], "cox does not support `site_effects = random`"),
        ([COX | {"site_effects": False}], "or give `hazard_cuts`"),
        ([COX | {"hazard_cuts": [8]}], "set site_effects = false"),
        ([COX | PIECEWISE | {"strata": "stage"}], "remove `strata`"),
        ([COX | {"entry": "entry", "report_times": [5]}], "has no survival curves"),
        ([POISSON | {"strata": "stage"}], "poisson does not support `strata`"),
        ([TREATED, WEIGHTED | {"errors": "model"}], "too small with propensity weights"),
        ([TREATED | RANDOM, WEIGHTED], "has weights or random intercepts"),
        ([TREATED | {"subset": "x > 0"}, WEIGHTED], "has weights only where x > 0"),
        ([LINEAR | {"name": "treated"}, WEIGHTED], "gives no probabilities"),
        ([WEIGHTED], "the plan has no analysis treated"),
    ],
)
def test_options_that_do_not_combine_are_refused_before_any_round(analyses, message):
    with pytest.raises(ValueError, match=message):
        analysis_engine(PlannedStudy({**TABLE, "extra": TABLE["years"]}).planned_task(*analyses))


@pytest.mark.parametrize(
    ("analysis", "extra", "message"),
    [
        (LINEAR | RANDOM, ROW, "random intercepts need 10 sites"),
        (POISSON | {"formula": "extra ~ x"}, TABLE["visits"] - 1, "the outcome is not a count"),
        (POISSON | {"formula": "extra ~ x"}, TABLE["years"], "the outcome is not a count"),
        (POISSON | {"offset": "extra", "site_effects": False}, 365 * TABLE["years"], "that an offset is a logarithm"),
        (COX | PIECEWISE | {"hazard_cuts": [8, 8.5]}, ROW, r"an event in the interval (8,8.5]"),
        (LINEAR | {"weights": "extra"}, np.where(ROW < 3, 1e6, TABLE["weight"]), "a few persons hold most of the"),
        (LINEAR | {"weights": "extra"}, 1 + (ROW == 0) / 1000, "fewer than 5 persons vary in `weights`"),
        (LINEAR | {"weights": "extra"}, 1 + THREE_SITES["site"], "fewer than 5 persons vary in `weights`"),
        (COX | {"entry": "extra"}, (ROW == 0) / 2, "fewer than 5 persons vary in `entry`"),
        (COX | {"formula": "Surv(time, status == 1) ~ extra", "strata": "stage"}, TABLE["stage"] == "late", "vary in"),
    ],
)
def test_an_unusable_model_fails_with_its_reason(analysis, extra, message):
    (found,) = PlannedStudy({**THREE_SITES, "extra": extra * 1.0}).fit(analysis)

    assert message in found["message"]


@pytest.mark.parametrize(
    ("formula", "extra", "persons", "failure"),
    [
        ("score ~ extra", np.where(ROW < 8, "rare", "common"), ROW // 2, "rare_level"),
        ("score ~ extra", (ROW < 8) * 1.0, ROW // 2, "no_variation"),
        ("extra ~ x", (ROW < 8) * 1.0, ROW // 2, "rare_outcome"),
        ("score ~ x + extra", TABLE["years"], ROW // 60, "few_persons"),
    ],
)
def test_thresholds_count_persons_instead_of_rows(formula, extra, persons, failure):
    table = {**TABLE, "extra": extra, "id": persons, "site": persons % 3}
    analysis = {"analysis": "linear", "formula": formula, "errors": "clustered"}

    (by_person,), (by_row,) = (PlannedStudy(table, has_unit=has_unit).fit(analysis) for has_unit in (True, False))

    assert (by_person["failure"], by_row["failure"]) == (failure, None)
    assert "At 3 of 3 sites the dataset names no person column" in by_row["notes"][0]


def test_repeated_persons_need_clustered_errors():
    with pytest.raises(DatasetError, match='needs errors = "clustered"'):
        PlannedStudy(THREE_SITES, has_unit=True).fit(POISSON | {"errors": "robust"})
    with pytest.raises(DatasetError, match="it needs a subset with one row per person"):
        PlannedStudy(THREE_SITES, has_unit=True).fit({"analysis": "describe", "columns": ["x"]})


def test_clustered_errors_fail_if_a_site_has_not_named_its_repeated_identifier():
    study = PlannedStudy(THREE_SITES)
    study.shards[0].test.changes[:2, -1] = REPEATED

    assert study.fit(POISSON | {"errors": "clustered"})[0]["failure"] == "unnamed_persons"


@pytest.mark.parametrize(("exposed_sites", "failure"), [(2, "no_variation"), (3, None), (10, "no_variation")])
@pytest.mark.parametrize("options", [COX | PIECEWISE, LINEAR | RANDOM])
def test_a_term_that_is_constant_within_sites_must_not_single_out_few_sites(options, exposed_sites, failure):
    study = PlannedStudy({**TABLE, "extra": 100.0 + (TABLE["site"] <= exposed_sites)})

    (found,) = study.fit(options | {"formula": options["formula"] + " + extra"})

    assert found["failure"] == failure


def test_rows_without_a_propensity_score_are_dropped_and_a_failed_model_fails_its_dependant():
    extra = np.where(ROW % 10 == 0, np.nan, TABLE["years"])
    _, found = PlannedStudy({**THREE_SITES, "extra": extra}).fit(TREATED, WEIGHTED)
    complete = {name: values[ROW % 10 > 0] for name, values in {**THREE_SITES, "extra": extra}.items()}
    _, expected = PlannedStudy(complete).fit(TREATED, WEIGHTED)
    failed = PlannedStudy({**THREE_SITES, "extra": 2 * TABLE["x"]}).fit(TREATED, WEIGHTED, LINEAR)

    assert (found["rows_used"], found["rows_dropped"]) == (648, 72)
    assert values_of(found, "se") == pytest.approx(values_of(expected, "se"))
    assert [one["failure"] for one in failed] == ["collinear", "dependency_failed", None]


def test_a_site_objects_to_a_propensity_weight_that_would_dominate():
    extra = 3 * (TABLE["stage"] == "late") + TABLE["flat"]
    extra[np.flatnonzero(TABLE["stage"] == "early")[0]] = 5
    study = PlannedStudy({**THREE_SITES, "extra": extra})

    assert [one["failure"] for one in study.fit(TREATED, WEIGHTED)] == [None, "objected"]
    assert sum("would dominate the sums" in reason for reasons in study.objections for reason in reasons) == 1


def test_the_model_of_a_finished_task_is_fitted_again():
    study = PlannedStudy({**THREE_SITES, "extra": TABLE["years"]})
    finished = {**study.run_task(study.planned_task(TREATED, LOGISTIC)), "task_name": "earlier"}
    reader = SimpleNamespace(analysis=lambda _task: finished, tasks=lambda: [{"name": "earlier"}])

    def plan(reference):
        settings = TaskSettings(name="new", reward=1, **WEIGHTED | {"weights": {"propensity": reference}})
        return plan_of(with_propensity_models(reader, settings.model_copy(update={"columns": study.schema})))

    found = study.run_task(study.task("logistic", plan=plan("earlier/treated").to_bytes()))

    assert found["analyses"][1]["coefficients"] == study.fit(TREATED, WEIGHTED)[1]["coefficients"]
    with pytest.raises(OperationError, match='write "earlier/treated" or "earlier/logistic-2"'):
        plan("earlier")


def test_poisson_regression_needs_no_plan_and_gives_the_ratio_of_two_means():
    is_late = TABLE["stage"] == "late"
    study = Study({"stage": TABLE["stage"]}, TABLE["visits"], THREE_SITES["site"])

    found = study.run("poisson", has_site_effects=False)

    means = [TABLE["visits"][rows].mean() for rows in (is_late, ~is_late)]
    assert values_of(found, "ratio") == pytest.approx([means[0] / means[1], means[1]])
    assert found["options"]["formula"] == "outcome ~ stage"


@pytest.mark.parametrize("time", [np.where(ROW < 20, 0, TABLE["time"]), np.where(TABLE["status"], 3, 5)])
def test_event_times_that_allow_no_test_of_proportional_hazards_give_a_note(time):
    (found,) = PlannedStudy({**THREE_SITES, "time": time * 1.0}).fit(COX)

    assert (found["status"], found["hazards_tests"]) == ("finished", [])
    assert any(note.startswith("There is no test of proportional hazards") for note in found["notes"])


@pytest.mark.parametrize(
    ("options", "has_unit", "is_guide"),
    [
        ({}, False, False),
        ({"weights": "weight", "errors": "model"}, False, True),
        ({"errors": "clustered"}, True, True),
    ],
)
def test_the_hazards_test_is_only_a_guide_with_weights_or_repeated_events(options, has_unit, is_guide):
    (found,) = PlannedStudy(THREE_SITES, has_unit=has_unit).fit(COX | options)

    assert found["hazards_tests"]
    assert any("test of proportional hazards is model-based" in note for note in found["notes"]) == is_guide


@pytest.mark.parametrize(("is_first_version", "converges"), [(False, True), (True, False)])
def test_newtons_method_converges_on_a_positive_log_likelihood(is_first_version, converges):
    result = State().updated({"coefficients": [0.0]})
    for _ in range(5):
        if isinstance(result, State):
            distance = 1e-5 - result["coefficients"]
            likelihood = Likelihood(1000 - float(distance @ distance) / 2, distance, np.eye(1))
            result = iterate(result, likelihood, [0], is_last=False, is_first_version=is_first_version)

    assert isinstance(result, Fit) == converges
