"""The text of formulas and subsets, and published analysis plans."""

from bflnode.fl.analyses.term_expansion import expand
from bflnode.fl.formulas.plan import Plan
from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.formulas.plans.checks import check_plan
from bflnode.fl.formulas.terms import PlanError
from bflnode.fl.formulas.text import formula_text, plan_lines, subset_text
from bflnode.fl.formulas.variables import Variables
from tests.fl.formulas.tables import DICTIONARY
from tests.fuzz.rule import Target

FORMULAS = (
    "Surv(y, c == v) ~ reference(b, 'II') * spline(x, 45, 55.5, 65) + (a + `z`):log1p(year) - z:log1p(year)",
    "Surv(y, c == v) ~ level(b, III) + cut(x, -1e2, 60) * a + per(z, 10) + power(year, -0.5)",
)
SUBSET = 'b not in [I, "II"] and x >= -1.5 & a == q'


def _compiled(formula: str, subset: str) -> Plan:
    """What compiles must compile to the same again from its own text."""
    plan = build_plan([{"analysis": "cox", "formula": formula, "subset": subset}], DICTIONARY)
    texts = {"formula": formula_text(plan.analyses[0]), "subset": subset_text(plan.analyses[0])}
    again = build_plan([{"analysis": "cox", **texts}], DICTIONARY).analyses[0]
    assert list(map(set, again.terms)) == list(map(set, plan.analyses[0].terms))
    assert again.subset == plan.analyses[0].subset
    return plan


def _formula(data: bytes) -> None:
    _plan(_compiled(data.decode(errors="surrogateescape"), SUBSET).to_bytes())


def _subset(data: bytes) -> None:
    _compiled("Surv(y, c == v) ~ x", data.decode(errors="surrogateescape"))


def _plan(data: bytes) -> bytes:
    plan, variables = Plan.from_bytes(data), Variables(DICTIONARY)
    check_plan(plan, variables)
    for analysis in plan.analyses:
        list(expand(analysis, variables))
    plan_lines(plan)
    return plan.to_bytes()


def plan_targets() -> dict[str, Target]:
    """By name."""
    text = {"refusals": (PlanError,), "limit_bytes": 2048, "cpu_per_byte_s": 2e-5}
    return {
        "formula": Target(decode=_formula, seeds=lambda: [one.encode() for one in FORMULAS], **text),
        "subset": Target(decode=_subset, seeds=lambda: [SUBSET.encode()], **text),
        "plan": Target(
            decode=_plan, refusals=(PlanError,), seeds=lambda: [_compiled(one, SUBSET).to_bytes() for one in FORMULAS]
        ),
    }
