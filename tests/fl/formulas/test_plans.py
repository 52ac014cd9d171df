"""Compiling formulas and settings to a plan, and refusing text and published plans outside the grammar."""

import json
from dataclasses import replace

import pytest

from bflnode.fl.analyses import analysis_engine
from bflnode.fl.formulas.parser import parse_formula, parse_subset
from bflnode.fl.formulas.plan import Plan
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.formulas.terms import Condition, PlanError, product_label
from bflnode.fl.formulas.text import formula_text, plan_lines, subset_text
from bflnode.fl.formulas.variables import Variables
from bflnode.fl.tables.schemas.schema import Schema
from tests.fl.formulas.tables import DICTIONARY, planned_task

TRIAL = Schema.from_document(
    {
        "target": "status",
        "classes": {"alive": [0], "dead": [1]},
        "time": {"column": "days"},
        "columns": {
            "rx": {"levels": ["Obs", "Lev+5FU"]},
            "differ": {"levels": [1, 2, 3]},
            "tumour `size`": {},
            "age.years": {},
            "in": {},
        },
    }
)


def test_terms_have_the_order_and_the_names_of_r():
    terms = parse_formula("(X + log(z)):a + b * a - a + per(x, 10)", Variables(DICTIONARY)).terms
    assert list(map(product_label, terms)) == ["b", "per(x, 10)", "x:a", "log(z):a", "a:b"]


@pytest.mark.parametrize(
    ("formula", "position", "advice"),
    [
        ("__import__('os').system('true')", 1, "this function is not available: choose from level, log"),
        ("x + I(x^2)", 5, "power(age, 2)"),
        ("x^2", 2, "power(age, 2)"),
        ("ns(x, df=3)", 1, "stated knots"),
        ("x + offset(log(z))", 5, "the setting `offset`"),
        ("x + (1 | c)", 5, 'site_effects = "random"'),
        ("x - 1", 5, "the intercept is always fitted"),
        ("y ~ .", 5, "omit the formula"),
        ("log(y) ~ x", 1, "cannot be transformed"),
        ("log(x + 1)", 7, "no arithmetic"),
        ("log(log(x))", 5, "a function is not possible"),
        ("log(x, 2)", 1, "give no number"),
        ("log(a)", 1, "a is categorical"),
        ("x + yaer", 5, "did you mean year?"),
        ("x + `z", 5, "the quote is not closed"),
        ("x z", 3, "backticks"),
        ("x +", 4, "expected a column"),
        ("(x + z", 7, "expected )"),
        ("x - z", 3, "z is not among the terms"),
        ("a * b * c * x", 11, "more than 3 factors"),
        ("cut(x, 60, 50)", 1, "not ascending"),
        ("spline(x, 50, 60)", 1, "give 3 to 7 numbers"),
        ("spline(x, 4)", 1, "1 number after its column: give 3 to 7 numbers, the positions of the knots"),
        ("Surv(x, a == yes) z", 1, "the ~ is missing"),
        ("surv(x, a) ~ z", 1, "write Surv, with a capital S"),
        ("Surv(x, a = yes) ~ z", 11, "write =="),
        ("Surv(b == I, x) ~ z", 1, "Surv(TIME, OUTCOME == EVENT)"),
        ("x + strata(site)", 5, "sites are already strata"),
        ("power(x, 1e3)", 1, "use one of -2"),
        ("per(x, 0)", 1, "a positive unit"),
        ("reference(b, IV)", 14, "choose from I, II, III"),
        ("reference(b, I) + reference(b, II):x", 19, "two reference levels"),
        ("(" * 17 + "x" + ")" * 17, 17, "nest at most 16"),
    ],
)
def test_text_outside_the_grammar_is_refused_with_its_position(formula, position, advice):
    with pytest.raises(PlanError, match=rf"^position {position} \(") as refusal:
        parse_formula(formula, Variables(DICTIONARY))
    assert advice in str(refusal.value)


def test_a_subset_matches_levels_as_users_write_them():
    text = 'rx == "lev+5fu" and differ in [1.0, 3] & `tumour ``size``` >= -0.5 and status != 1'
    assert parse_subset(text, Variables(TRIAL)) == (
        Condition("rx", "==", ("Lev+5FU",)),
        Condition("differ", "in", ("1", "3")),
        Condition("tumour `size`", ">=", (-0.5,)),
        Condition("status", "!=", ("dead",)),
    )


@pytest.mark.parametrize(
    ("subset", "advice"),
    [
        ("x > 1 or x < 0", "join conditions with `and`"),
        ("x > z", "give a number"),
        ("x + z > 1", "expected a comparison"),
        ("x = 1", "expected a comparison"),
        ("b > I", "has no order"),
        ("b in []", "expected a number or a level"),
        ("x > nan", "give a number"),
        (" and ".join(f"x > {n}" for n in range(9)), "at most 8"),
    ],
)
def test_a_subset_is_not_a_free_expression(subset, advice):
    with pytest.raises(PlanError, match=r"^position") as refusal:
        parse_subset(subset, Variables(DICTIONARY))
    assert advice in str(refusal.value)


def test_roles_and_terms_default_to_the_schema():
    plan = build_plan([{"analysis": "cox", "subset": "rx == Obs"}, {"analysis": "logistic", "columns": "rx"}], TRIAL)
    assert plan_lines(plan) == [
        "cox: cox, Surv(days, status == dead) ~ differ + `tumour ``size``` + age.years + in; rows with rx == Obs",
        "logistic: logistic, status == dead ~ rx",
    ]


def test_a_request_for_clustered_errors_names_their_precondition():
    (line,) = plan_lines(build_plan([{"analysis": "logistic", "columns": "rx", "errors": "clustered"}], TRIAL))
    assert line.endswith("standard errors clustered by person; sites without a person column cannot cluster")


def test_the_text_of_a_plan_compiles_to_the_same_plan():
    formula = 'Surv(in, differ == 3) ~ reference(rx, "Lev+5FU") * cut(`tumour ``size```, 1e-7, 2) + power(days, -2)'
    plan = build_plan([{"analysis": "cox", "formula": formula, "subset": "status not in [1] and in < 2.5"}], TRIAL)
    again = {"analysis": "cox", "formula": formula_text(plan.analyses[0]), "subset": subset_text(plan.analyses[0])}
    assert build_plan([again], TRIAL) == plan == Plan.from_bytes(plan.to_bytes())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"analysis": "evaluate"}, "choose from describe"),
        ({"analysis": "logistic", "formula": "a ~ x"}, "the event is never guessed"),
        ({"analysis": "cox", "formula": "a == q ~ x"}, "needs a follow-up time"),
        ({"formula": "x"}, "has no outcome"),
        ({"formula": "a ~ x"}, "needs a numeric outcome"),
        ({"formula": "y ~ x", "outcome": "z"}, "both the formula and `outcome`"),
        ({"formula": "y ~ x", "columns": ["z"]}, "both `formula` and `columns`"),
        ({"formula": "y ~ log(y)"}, "y has two roles"),
        ({"formula": "y ~ a:b"}, "write a * b"),
        ({"formula": "y ~ cut(x, 1) + cut(x, 2)"}, "use one of them throughout"),
        ({"formula": "y ~ x", "time": "z"}, "uses no follow-up time"),
        ({"formula": "y ~ x", "subst": "x > 1"}, "did you mean `subset`?"),
        ({"formula": "y ~ x", "name": "../x"}, "name: use 1 to 64"),
        ({"analysis": "describe", "offset": "log(z)"}, "does not support `offset`"),
        ({"analysis": "describe", "formula": "a * b"}, "takes plain columns"),
    ],
)
def test_settings_that_cannot_work_are_refused_with_the_analysis(settings, message):
    with pytest.raises(PlanError, match=r"^analysis \S+: ") as refusal:
        build_plan([{"analysis": "describe", "name": "first"}, {"analysis": "linear", **settings}], DICTIONARY)
    assert message in str(refusal.value)


def factor(kind="column", column="x", **others):
    return {"kind": kind, "column": column, **others}


@pytest.mark.parametrize(
    "changes",
    [
        {"terms": [[factor("eval")]]},
        {"terms": [[factor(column="absent")]]},
        {"terms": [[factor(code="1")]]},
        {"terms": [[factor("log", "a")]]},
        {"terms": [[factor("power", numbers=[100.0])]]},
        {"terms": [[factor("per", numbers=[10])]]},
        {"terms": [[factor("cut", numbers=[float("nan")])]]},
        {"terms": [[factor(column=name) for name in "abcx"]]},
        {"terms": [[factor()], [factor()]]},
        {"terms": [[factor(column="a"), factor(column="b")]]},
        {"terms": [[factor("per", numbers=[n + 1.0])] for n in range(501)]},
        {"terms": [[factor("cut", name, numbers=[float(n) for n in range(19)]) for name in ("x", "z", "year")]]},
        {"terms": []},
        {"subset": [{"column": "x", "operator": "is", "values": [1.0]}]},
        {"subset": [{"column": "a", "operator": "==", "values": [1.0]}]},
        {"errors": "model"},
        {"kind": "logistic"},
        {"script": "x"},
    ],
    ids=lambda changes: str(changes)[:70],
)
def test_sites_and_validators_refuse_a_plan_outside_the_closed_list(changes):
    task = planned_task({"analysis": "linear", "formula": "y ~ x"})

    def changed(changes):
        document = {"analyses": [json.loads(task.plan)["analyses"][0] | changes]}
        return replace(task, plan=json.dumps(document, sort_keys=True, separators=(",", ":")).encode())

    analysis_engine(changed({"terms": [[factor("log")]]}))
    with pytest.raises(PlanError):
        analysis_engine(changed(changes))


@pytest.mark.parametrize("changes", [{"method": "describe"}, {"version": 1}, {"schema": b""}])
def test_a_task_that_contradicts_its_plan_is_refused(changes):
    with pytest.raises(PlanError):
        replace(planned_task({"analysis": "linear", "formula": "y ~ x"}), **changes).analyses()
