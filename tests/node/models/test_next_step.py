"""The one step that a site is told after a significant finding, and that a task with this step is accepted."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.consensus.chain.task import TaskStatus
from bflnode.consensus.state.tables import TASKS
from bflnode.fl.scoring.site_scores import ModelMetrics, SiteScores
from bflnode.fl.scoring.verdict import Measured, compare_with_alone
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.models.next_step import FinishedTask, with_next_step
from bflnode.node.models.verdicts import final_verdict
from bflnode.node.reports.site_model_text import (
    _small_lead_text,
    absent_classes_text,
    against_alone_text,
    next_step_text,
    poor_fit,
    written_score_text,
)
from bflnode.node.reports.site_scores import common_next_step, steps_cautions
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from tests.consensus.economy.contract_harness import ordered
from tests.node.tasks.test_sums import table

IMAGES = {"schema": None, "architecture": "convnet/3x32x32/10"}

RISING, FLAT = (0.5, 0.6, 0.7), (0.5, 0.7, 0.7)


@pytest.fixture(scope="module")
def draft(tmp_path_factory):
    folder = tmp_path_factory.mktemp("drafts")
    return lambda settings: build_draft(parse_settings(table(settings)), folder)


@pytest.fixture(scope="module")
def finish(draft):
    """Makes a task that has ended after one round for each journal entry."""
    harness = ordered()
    running = TASKS.get(harness.tree, harness.task_id)

    def finished(settings, curve, sites=3, has_schema=True, **changes):
        made = draft({"rounds": len(curve), **settings})
        ended = {"status": TaskStatus.DONE, "round": len(curve), **changes}
        task = replace(running, specification=made.body.specification, terms=made.body.terms, **ended)
        schema = Schema.from_bytes(made.schema) if made.schema and has_schema else None
        return FinishedTask(task, sites, curve, schema)

    return finished


def site(federated, alone, spread=0.1, **changes):
    """Scores on 1,000 samples. A table has a loss, whose differences between the models have this spread."""
    is_table, noise = "loss" in alone, np.resize([spread, -spread], 1000)
    measured = [
        Measured(one, 1000, one["loss"] + share * noise if is_table else None)
        for share, one in enumerate((federated, alone))
    ]
    found = compare_with_alone(*measured, model="personalised", round_number=3, is_table=is_table)
    verdict = final_verdict(SiteScores(verdict=found), "personalised", is_table=is_table)
    scores = [{"kind": "personalised", "metrics": federated}, {"kind": "local-only", "metrics": alone}]
    return {"scores": scores, "default": "personalised", "verdict": verdict, "cautions": [], **changes}


def image_curve(accuracies, alone=0.8):
    measured = [{"accuracy": value, "loss": 1 - value, "samples": 100} for value in accuracies]
    return [
        {"number": number, "post": post, "post_accuracy": post["accuracy"], "control_accuracy": alone}
        for number, post in enumerate(measured, 1)
    ]


def table_curve(losses=(0.4, 0.4, 0.4)):
    return [{"number": number, "metrics": {"post": {"loss": loss}}} for number, loss in enumerate(losses, 1)]


BEHIND_ON_IMAGES = site({"accuracy": 0.7}, {"accuracy": 0.8})

BEHIND_ON_A_TABLE = site({"accuracy": 0.9, "loss": 0.4}, {"accuracy": 0.8, "loss": 0.3}, prefers_boosting=True)


def step_of(scores, finished):
    return with_next_step(scores, finished)["next_step"]


@pytest.mark.parametrize(
    ("settings", "overrides"),
    [
        ({}, {"epsilon": 0}),
        ({"epsilon": 3, "shared_noise": True}, {"epsilon": 0, "shared_noise": False}),
        ({"epsilon": 0}, {}),
        ({"architecture": "splines", "epsilon": 0}, {}),
    ],
)
def test_trees_are_advised_with_their_cost_where_boosting_won(finish, draft, settings, overrides):
    step = step_of(BEHIND_ON_A_TABLE, finish(settings, table_curve(), has_schema=False))  # gam needs the schema

    assert (step["kind"], step["settings"]) == ("trees", {"architecture": "trees", "rounds": 50, **overrides})
    assert "no differential privacy" in next_step_text(step)
    assert draft({"rounds": 3, **settings, **step["settings"]}).body.specification.architecture.endswith("/49x6")


@pytest.mark.parametrize("settings", [{}, {"epsilon": 3, "shared_noise": True}, {"epsilon": 0}])
def test_gam_is_advised_before_trees(finish, draft, settings):
    step = step_of(BEHIND_ON_A_TABLE, finish(settings, table_curve()))
    advised = {"rounds": 3, **settings, **step["settings"]}

    assert draft(advised).body.specification.architecture.startswith("gam/")
    assert draft(advised).body.terms.epsilon_milli == 1000 * (settings.get("epsilon") or 2)
    assert "If gam is not enough, try boosted trees" in next_step_text(step)
    assert step_of(BEHIND_ON_A_TABLE, finish(advised, table_curve()))["kind"] == "trees"


def test_a_lead_that_may_be_chance_gives_no_advice_but_says_what_could_have_shown(finish):
    scores = site({"loss": 0.4}, {"loss": 0.3}, spread=2, prefers_boosting=True, is_uninformative=True)
    report = with_next_step(scores, finish({}, table_curve()))

    assert (report["next_step"]["kind"], report["against_alone"]["is_significant"]) == ("none", False)
    assert common_next_step({"east": report}) == ""
    assert against_alone_text(report) == (
        "No clear difference: the personalised model has loss 0.4000, the local-only model 0.3000, on 1000 test "
        "samples. These could only show a difference above 0.12 in loss."
    )


@pytest.mark.parametrize(
    ("class_rates", "is_table", "samples", "outcome"),
    [
        ("site", False, 200, "worse"),
        ("site", False, 30, "cannot tell"),
        ("site", True, 200, "cannot tell"),
        (None, False, 200, "cannot tell"),
    ],
)
def test_the_scores_of_an_earlier_release_decide_only_what_their_totals_prove(class_rates, is_table, samples, outcome):
    rows = (
        ModelMetrics(kind, "ab", 3, class_rates, (("accuracy", accuracy), ("loss", 1 - accuracy)), samples)
        for kind, accuracy in (("personalised", 0.7), ("local-only", 0.9))
    )
    found = final_verdict(SiteScores(tuple(rows), "local-only"), "personalised", is_table=is_table)

    assert (found["outcome"], found["model"], found["round"], found["is_final"]) == (outcome, "personalised", 3, True)


@pytest.mark.parametrize("alone", [0.6, 1.0])
def test_a_label_finding_comes_before_any_other_step(finish, alone):
    scores = site({"accuracy": 0.7}, {"accuracy": alone}, label_warning="Check the labels.")

    assert step_of(scores, finish(IMAGES, image_curve(RISING, alone)))["kind"] == "labels"


def test_a_wide_table_gets_the_depth_that_fits(finish, draft):
    columns = {f"x{number}": {"centre": 0, "scale": 1} for number in range(60)}
    wide = {"schema": {"target": "y", "classes": {f"c{n}": [n] for n in range(20)}, "columns": columns}}
    step = step_of(BEHIND_ON_A_TABLE, finish(wide | {"architecture": "gam", "rounds": 7}, table_curve()))

    assert draft(wide | step["settings"]).body.specification.architecture.endswith(f"x{step['settings']['depth']}")
    with pytest.raises(Exception, match="histograms take"):
        draft(wide | step["settings"] | {"depth": step["settings"]["depth"] + 1})


@pytest.mark.parametrize(
    ("model", "network", "reason"),
    [
        ("boosting", {"sites": 2, "has_schema": False}, "at least 3 sites"),
        ("linear", {}, "privacy noise"),
    ],
)
def test_a_private_table_without_a_case_for_trees_gets_no_step(finish, model, network, reason):
    step = step_of(
        BEHIND_ON_A_TABLE | {"prefers_boosting": model == "boosting"},
        finish({}, table_curve((0.6, 0.5, 0.4)), **network),
    )

    assert (step["kind"], step["settings"]) == ("none", {})
    assert next_step_text(step).startswith("The measurements support no next step.")
    assert reason in step["reason"]


@pytest.mark.parametrize(
    ("losses", "settings"), [((0.6, 0.5, 0.4), {"rounds": 13}), ((0.6, 0.405, 0.4), {}), ((0.3, 0.35, 0.4), {})]
)
def test_trees_get_more_rounds_only_at_a_pace_that_closes_the_gap(finish, losses, settings):
    finished = finish({"architecture": "trees"}, table_curve(losses))

    assert step_of(BEHIND_ON_A_TABLE, finished)["settings"] == settings


@pytest.mark.parametrize(
    ("architecture", "losses", "settings"),
    [("trees", (0.6, 0.5, 0.4), {"rounds": 13}), ("trees", (0.6, 0.4, 0.4), {}), ("mlp", (0.6, 0.5, 0.4), {})],
)
def test_after_a_tie_only_trees_that_still_improve_get_more_rounds(finish, architecture, losses, settings):
    finished = finish({"architecture": architecture, "epsilon": 0}, table_curve(losses))

    assert step_of(site({"loss": 0.4}, {"loss": 0.399}), finished)["settings"] == settings


@pytest.mark.parametrize(
    ("architecture", "accuracies", "settings"),
    [
        ("cnn/3x32x32/10", FLAT, {"architecture": "convnet/3x32x32/10"}),
        ("mlp/1x28x28/10", RISING, {"architecture": "convnet/1x28x28/10"}),
        ("mlp/1x8x8/10", RISING, {"rounds": 13}),
        ("mlp/1x8x8/10", FLAT, {}),
        ("convnet/3x32x32/10", RISING, {"rounds": 13}),
        ("convnet/3x32x32/10", FLAT, {}),
    ],
)
def test_images_get_a_better_network_or_more_rounds(finish, draft, architecture, accuracies, settings):
    task = IMAGES | {"architecture": architecture}

    assert step_of(BEHIND_ON_IMAGES, finish(task, image_curve(accuracies)))["settings"] == settings
    assert draft(task | settings)


@pytest.mark.parametrize(
    ("accuracies", "baseline_steps", "settings"),
    [((0.68, 0.69, 0.7), 300, {"rounds": 15}), ((0.68, 0.69, 0.7), 100, {}), (FLAT, 300, {})],
)
def test_a_task_far_shorter_than_its_baseline_gets_more_rounds_while_it_improves(
    finish, accuracies, baseline_steps, settings
):
    scores = site({"accuracy": 0.7}, {"accuracy": 1.0})
    scores["verdict"] |= {"task_steps": 60, "baseline_steps": baseline_steps}
    finished = finish(IMAGES, image_curve(accuracies))

    assert step_of(scores, finished)["settings"] == settings
    assert bool(steps_cautions({"east": scores})) == (baseline_steps == 300)


@pytest.mark.parametrize(
    ("changes", "steps", "cause"),
    [
        ({"has_noise": True}, 300, "the privacy noise"),
        ({}, 60, "the task may be too short"),
        ({}, 300, "the sites may"),
    ],
)
def test_a_useless_global_model_is_first_blamed_on_the_tasks_settings(changes, steps, cause):
    scores = site({"accuracy": 0.3}, {"accuracy": 0.9}, has_informative_own_model=True, **changes)
    scores["verdict"] |= {"task_steps": steps, "baseline_steps": 300}

    assert poor_fit(scores).cause.startswith(f"This site's own model does better: {cause}")


def test_an_own_model_is_never_told_to_use_a_built_in_one(finish):
    finished = finish(IMAGES, image_curve(FLAT))
    specification = replace(finished.task.specification, architecture=f"recipe/{'ab' * 16}")
    own = replace(finished, task=replace(finished.task, specification=specification))

    assert step_of(BEHIND_ON_IMAGES, own)["kind"] == "none"
    assert with_next_step(site({"dice": 0.5}, {"dice": 0.6}), own)["against_alone"] is None


@pytest.mark.parametrize(("settings", "changes"), [({"rounds": 10}, {}), ({}, {"is_converged": True})])
def test_a_task_that_stopped_by_itself_gets_no_more_rounds(finish, settings, changes):
    assert step_of(BEHIND_ON_IMAGES, finish(IMAGES | settings, image_curve(RISING), **changes))["kind"] == "none"


def test_a_report_names_the_classes_that_a_site_can_neither_learn_nor_test(finish):
    absent = {"absent_classes": list("abcde"), "untested_classes": ["a"], "served": "personalised", "result": "ab"}
    scores = site({"accuracy": 0.9}, {"accuracy": 1.0}, **absent)
    scores["scores"] = [{**one, "class_rates": "site"} for one in scores["scores"]]
    report = with_next_step(scores | {"is_uninformative": False}, finish(IMAGES, image_curve(RISING)))

    assert against_alone_text(report).endswith("the test data lacks class a, which training alone cannot learn.")
    assert "only this site's own classes are tested" in report["next_step"]["reason"]
    assert "lacks classes a, b, c and 2 more, which the personalised model" in absent_classes_text(report)
    assert absent_classes_text(report).endswith("use `--which global`.")
    assert absent_classes_text(report | {"has_group_model": True}).endswith("use `--no-prior`.")


@pytest.mark.parametrize(
    ("accuracy", "is_uninformative", "is_advised"), [(0.85, False, True), (0.3, False, False), (0.85, True, False)]
)
def test_a_global_model_that_is_far_worse_here_is_no_remedy_for_absent_classes(accuracy, is_uninformative, is_advised):
    scores = [
        {"kind": kind, "class_rates": rates, "metrics": {"accuracy": value}}
        for kind, rates, value in (("global", None, accuracy), ("local-only", "site", 0.913))
    ]
    found = {"scores": scores, "result": "ab", "served": "local-only", "absent_classes": ["7"]}

    text = absent_classes_text(found | {"is_uninformative": is_uninformative})

    assert ("lacks class 7" in text, "--which global" in text) == (True, is_advised)


def test_a_baseline_that_stopped_early_is_named_as_such(finish):
    scores = site({"accuracy": 0.9}, {"accuracy": 0.6})
    scores["scores"] = [{**one, "round": number} for one, number in zip(scores["scores"], (3, 1), strict=True)]
    report = with_next_step(scores, finish(IMAGES, image_curve(RISING)))

    assert against_alone_text(report).endswith("The baseline stopped after round 1 of 3.")


def test_doubtful_scores_give_no_advice(finish):
    doubt = {"cautions": ["The personalised model is missing."]}

    assert step_of(BEHIND_ON_IMAGES | doubt, finish(IMAGES, image_curve(RISING))) is None


def test_several_sites_get_the_one_step_that_most_of_them_name():
    def naming(kind, **settings):
        return {"next_step": {"kind": kind, "settings": settings, "reason": "Why.", "caution": ""}}

    sites = {"a": naming("rounds", rounds=20), **dict.fromkeys("bc", naming("trees", architecture="trees", epsilon=0))}
    sites |= {**dict.fromkeys("def", naming("none")), "g": {"next_step": None}}

    start = "Next step for b, c: run the task again with"
    assert common_next_step(sites) == f"{start} `--set architecture=trees --set epsilon=0`. Why."
    assert common_next_step(sites, in_python=True) == f"{start} `model='trees', epsilon=0`. Why."
    assert common_next_step({"g": sites["g"]}) == ""

    sites["c"] = {"next_step": sites["b"]["next_step"] | {"reason": "Other figures."}}
    assert common_next_step(sites).endswith("epsilon=0`. The reason at b: Why.")
    assert common_next_step({"a": sites["a"], "h": naming("rounds", rounds=40)}).startswith("Next step for a: ")


def test_an_export_states_the_score_of_the_model_that_it_wrote():
    scores = [
        {"kind": kind, "id": kind, "class_rates": None, "samples": 76, "metrics": {"accuracy": accuracy}}
        for kind, accuracy in (("global", 0.342), ("shared", 0.934))
    ]
    found = {"scores": scores, "result": "global"}

    assert "shared model, not the global model: accuracy 93.4 %" in written_score_text(found, scores[1])
    assert written_score_text(found, scores[0]).startswith("This file has the global model: accuracy 34.2 % on")
    assert written_score_text(found, scores[1] | {"class_rates": "equal"}) == ""


@pytest.mark.parametrize(
    ("accuracy", "loss", "is_explained"), [(0.92, 0.5, True), (0.7, 0.5, False), (0.88, 0.8, False)]
)
def test_the_model_in_service_is_explained_if_another_leads_in_both_scores(accuracy, loss, is_explained):
    scores = [{"kind": "global", "metrics": {"accuracy": accuracy, "loss": loss}}]
    scores.append({"kind": "personalised", "metrics": {"accuracy": 0.88, "loss": 0.8}})
    site = {"scores": scores, "served": "personalised", "best": "personalised"}

    assert ("global model has a better score" in _small_lead_text(site)) == is_explained


def test_an_export_during_a_task_states_the_latest_verdict_on_its_model():
    verdict = {"model": "personalised", "round": 3, "is_final": False, "metric": "accuracy", "samples": 76}
    verdict |= {"federated": 0.6, "alone": 0.82, "difference": -0.22, "margin": 0.1, "outcome": "worse"}
    found = {"scores": [], "verdict": verdict | {"obstacle": "", "is_cross_validated": False}}

    text = written_score_text(found, {"kind": "personalised"})

    assert "round 3" in text
    assert "60.0 %" in text
    assert "82.0 %" in text
    assert written_score_text(found, {"kind": "global"}) == ""
