"""Nothing leaves before its check, and a site's objection hides the sums and the site."""

from dataclasses import replace

import numpy as np
import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.analyses.staged.cross_products import CrossProducts
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.analyses.staged.state import TaskState
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.sums.engine import RoundStart, UnsupportedTaskError
from bflnode.fl.sums.ring import GRID, SpoiltSumError, encode
from tests.fl.analyses.sites import Study, patients

COLUMNS, DIED, SITE, DAYS = patients()
ROW = np.arange(len(SITE))
TWIN = np.where(ROW == 4, np.where(COLUMNS["arm"] == "drug", "control", "drug"), COLUMNS["arm"])
"""Differs from `arm` in one row of site 1."""


def study_of(method, columns):
    return Study(columns, DAYS, SITE) if method == "linear" else Study(columns, DIED, SITE, DAYS)


@pytest.mark.parametrize(
    ("method", "names", "stages"),
    [
        ("describe", "age arm stage", 1),
        ("linear", "age arm stage", 3),
        ("linear", "age arm", 2),
        ("linear", "arm stage", 2),
        ("logistic", "arm", 1),
    ],
)
def test_stages_without_content_are_skipped_and_none_counts_towards_the_rounds(method, names, stages):
    study = study_of(method, {name: COLUMNS[name] for name in names.split()})
    study.run(method, version=1)
    rounds, own = len(study.states), study.task(method)

    found = study.run(method, rounds=rounds)

    stages += analysis_engine(own).check is not None
    assert (found["status"], found["rounds"], found["stages"]) == ("finished", rounds, stages)
    assert len(study.totals) == rounds + stages


@pytest.mark.parametrize("method", ["describe", "logistic"])
@pytest.mark.parametrize(("is_kept", "sites", "failure"), [(ROW == 4, 1, "few_rows"), (SITE == 1, 1, "few_sites")])
def test_of_one_patient_or_one_site_only_the_size_is_summed_and_it_is_not_published(method, is_kept, sites, failure):
    study = Study(COLUMNS, DIED, SITE)
    for shard, site in zip(study.shards, range(3), strict=True):
        for part, kept in zip((shard.train, shard.test), np.split(is_kept[site == SITE], [1]), strict=True):
            part.exact[~kept, -2] = np.nan

    found = study.run(method)

    ((words,),) = [[total.values[total.values != 0] * GRID for total in study.totals]]
    assert words.tolist() == [is_kept.sum(), 300 - is_kept.sum(), sites, is_kept.sum()]  # the last checks subsets
    assert (found["failure"], found["rows_used"], found["rows_dropped"]) == (failure, 0, 0)
    assert TaskState.from_bytes(study.task_states[-1]).analyses[0]["rows"].tolist() == [-1]


@pytest.mark.parametrize(
    ("method", "has_site_effects"), [("linear", True), ("linear", False), ("logistic", True), ("cox", True)]
)
@pytest.mark.parametrize(
    ("extra", "withheld", "named"),
    [
        (TWIN, "the cross-products of its numeric terms were summed", "arm_drug, extra_drug"),
        (COLUMNS["age"] + (ROW == 4) / 100, "further sums were released", "age, extra"),
        (np.where(ROW == 4, 1e4, DAYS % 7), "further sums were released", "extra"),
    ],
    ids=["twin levels", "twin numbers", "extreme value"],
)
def test_a_site_objects_to_a_row_that_stands_alone(method, has_site_effects, extra, withheld, named):
    study = study_of(method, {**COLUMNS, "extra": extra})
    study.rules = {1: SiteRules(overlap_reasons=())}  # the rule on row sets would stop twin levels a round earlier

    found = study.run(method, has_site_effects=has_site_effects)

    assert (found["failure"], found["rounds"], found["coefficients"]) == ("objected", 1, [])
    assert f"objected before {withheld}." in found["message"]
    assert found["message"].endswith("(its columns: age, arm, stage, extra)")
    assert [len(reasons) for reasons in study.objections] == [0, 1, 0]
    assert f"stands alone in {named} (leverage 1.00" in study.objections[1][0]


@pytest.mark.parametrize(("method", "has_site_effects"), [("linear", True), ("linear", False), ("logistic", True)])
def test_leverage_is_the_largest_hat_value_of_the_sites_rows(method, has_site_effects):
    study = study_of(method, COLUMNS)
    study.run(method, has_site_effects=has_site_effects)
    (member,) = analysis_engine(study.task(method, has_site_effects=has_site_effects)).members
    state = TaskState.from_bytes(study.task_states[len(member.schedule) - 2]).analyses[0]
    terms = [COLUMNS["age"], COLUMNS["arm"] == "drug", COLUMNS["stage"] == "II", COLUMNS["stage"] == "III", ROW >= 0]

    for site, shard in enumerate(study.shards):
        intercepts = [] if not has_site_effects else [SITE == 0, SITE == 1] if method == "linear" else [site == SITE]
        hat = np.square(np.linalg.qr(np.column_stack([*terms, *intercepts]))[0]).sum(axis=1)
        found = CrossProducts(member.steps).leverage(state, shard, with_numeric=True)
        assert found.value == pytest.approx(hat[site == SITE].max())


def test_an_objection_covers_every_word_and_is_the_same_when_the_round_is_repeated():
    study = study_of("linear", {**COLUMNS, "extra": TWIN})
    study.run("linear")
    engine, start = analysis_engine(study.task("linear")), study.starts[-1]
    length = engine.members[0].length

    def words(secret, start=start):
        values = engine.statistic(start, study.shards[1], SiteRules(secret=secret)).values
        return encode(values).view("<i8")[: length + 1]

    assert (words(b"a") == words(b"a", replace(start, number=start.number + 1))).all()
    assert (np.abs(words(b"a") - words(b"b")) > 2**36).all()
    assert set(words(b"a")[: length // 2] % 2) == {0, 1}
    with pytest.raises(DatasetError, match="sends nothing"):
        words(b"")


@pytest.mark.parametrize(
    ("method", "rules", "rounds", "reason"),
    [
        ("logistic", SiteRules(min_cell=151), 0, "300 rows in all, and this site's min_cell requires 302"),
        ("logistic", SiteRules(min_cell=21), 1, "are behind rare_no, rare_yes"),
        ("describe", SiteRules(min_cell=21), 1, "are behind rare"),
        ("logistic", SiteRules(max_leverage=0.03), 1, "limit 0.03"),
        ("logistic", SiteRules(refused=(0,)), 0, "policy does not allow it"),
    ],
)
def test_an_owner_may_raise_the_thresholds(method, rules, rounds, reason):
    study = study_of(method, {**COLUMNS, "rare": np.where(ROW < 20, "yes", "no")})
    assert study.run(method)["status"] == "finished"
    study.rules = {2: rules}

    found = study.run(method)

    assert (found["failure"], found["rounds"]) == ("objected", rounds)
    assert reason in study.objections[2][0]


def test_an_owner_cannot_lower_the_thresholds():
    study = study_of("linear", {**COLUMNS, "extra": TWIN})
    study.rules = {1: SiteRules(min_cell=1, max_leverage=2)}

    assert study.run("linear")["failure"] == "objected"


@pytest.mark.parametrize(
    ("done", "arrays", "message"),
    [
        (1, {"rows": 9, "dropped": 300}, "few_rows"),
        (2, {"counts": [300, 299, 1, 100, 100, 100]}, "rare_level"),
        (2, {"rows": 99}, "do not include this dataset's rows"),
        (-2, {"coefficients": [0]}, "does not fit the analysis"),
    ],
)
def test_a_site_repeats_the_validators_checks(done, arrays, message):
    study = Study(COLUMNS, DIED, SITE)
    study.run("logistic")
    state = TaskState.from_bytes(study.starts[done].state)
    forged = replace(state, analyses=(state.analyses[0].updated(arrays),)).to_bytes()

    with pytest.raises(DatasetError, match=message):
        analysis_engine(study.task("logistic")).statistic(RoundStart(20, {}, forged), study.shards[0])


@pytest.mark.parametrize("method", ["describe", "linear", "cox"])
def test_a_damaged_sum_gives_a_readable_state_or_is_spoilt(method):
    study = study_of(method, COLUMNS)
    study.run(method)
    engine, draw, outcomes = analysis_engine(study.task(method)), np.random.default_rng(0), set()
    for start, total in list(zip(study.starts, study.totals, strict=True)) * 15:
        values = total.values.copy()
        values[draw.choice(np.flatnonzero(values), 3)] = draw.choice([0, -1, 1, 2**50], 3) / GRID
        try:
            outcomes.add(engine.read_state(engine.advance(start, replace(total, values=values)).state).shared.status)
        except SpoiltSumError:
            outcomes.add("spoilt")

    assert outcomes == {"spoilt", "running", "finished"}


@pytest.mark.parametrize("version", [1, 2])
def test_the_count_of_a_withheld_column_is_withheld_too(version):
    columns = {"one": np.where(ROW == 7, 4.2, np.nan), "local": np.where(SITE == 0, DAYS, np.nan), "flat": ROW * 0.0}
    study = Study(columns, DIED, SITE)

    found = study.run("describe", version=version)

    assert [(one["rows"], one["missing"]) for one in found["variables"]] == [(None, None)] * 2 + [(300, 0)] * 2
    assert (b'"present":[-1.0,-1.0,300.0,300.0]' in study.task_states[-1]) == (version == 2)


def test_two_columns_that_can_read_the_same_source_are_refused():
    study = Study({**COLUMNS, "age_": COLUMNS["age"]}, DIED, SITE)

    with pytest.raises(UnsupportedTaskError, match="'age' and 'age_' can read the same column"):
        analysis_engine(study.task("logistic"))
    assert study.run("logistic", columns=(0, 1))["status"] == "finished"
