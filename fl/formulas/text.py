"""A plan as text, for data owners who decide on it and for readers of its results."""

from collections.abc import Iterator

from .plan import Analysis, Plan
from .terms import number_text, quoted, value_text

_SITE_EFFECTS = {"none": "no site effects", "random": "a random intercept for each site"}
_ERRORS = {"robust": "robust standard errors", "clustered": "standard errors clustered by person"}


def plan_lines(plan: Plan) -> list[str]:
    """One line for each analysis, with every column and option that it uses."""
    return [f"{analysis.name}: {request_text(analysis)}" for analysis in plan.analyses]


def request_text(analysis: Analysis) -> str:
    """`analysis_text` before the analysis has run, when it is unknown which sites can cluster their rows."""
    caveat = "; sites without a person column cannot cluster" if analysis.errors == "clustered" else ""
    if analysis.propensity:
        caveat += "; covariate balance releases the propensity terms' pooled sums per treatment"
    return analysis_text(analysis) + caveat


def analysis_text(analysis: Analysis) -> str:
    """Such as "cox, Surv(days, status == dead) ~ arm + age; rows with age >= 18"."""
    return "; ".join([f"{analysis.kind}, {formula_text(analysis)}", *_options(analysis)])


def formula_text(analysis: Analysis) -> str:
    """The roles and the expanded terms in formula notation."""
    terms = " + ".join(":".join(factor.text for factor in product) for product in analysis.terms) or "row count"
    if not analysis.outcome:
        return terms
    response, events = quoted(analysis.outcome), ", ".join(map(value_text, analysis.event))
    if analysis.event:
        response += f" == {events}" if len(analysis.event) == 1 else f" in [{events}]"
    times = [quoted(name) for name in (analysis.entry, analysis.time) if name]
    return f"Surv({', '.join([*times, response])}) ~ {terms}" if times else f"{response} ~ {terms}"


def subset_text(analysis: Analysis) -> str:
    """The subset in the notation of task files; empty for all rows."""
    return " and ".join(condition.text for condition in analysis.subset)


def _options(analysis: Analysis) -> Iterator[str]:
    phrases = {
        "rows with {}": subset_text(analysis),
        "only rows that are complete in {}": ", ".join(map(quoted, analysis.complete_rows)),
        "for each level of {}": analysis.by and quoted(analysis.by),
        "censored at {}": "" if analysis.censor_at is None else number_text(analysis.censor_at),
        "stratified by {}": ", ".join(map(quoted, analysis.strata)),
        "offset {}": analysis.offset.text if analysis.offset else "",
        "weighted by {}": analysis.weights and quoted(analysis.weights),
        "propensity weights from the analysis {}": analysis.propensity,
        "propensity weights from the task {}": analysis.propensity_task,
        "survival at {}": ", ".join(map(number_text, analysis.report_times)),
        "baseline hazard cut at {}": ", ".join(map(number_text, analysis.hazard_cuts)),
        "missing numbers imputed {} times, which releases sums over the incomplete rows": str(
            analysis.imputations or ""
        ),
    }
    yield from (phrase.format(value) for phrase, value in phrases.items() if value)
    yield from filter(None, (_SITE_EFFECTS.get(analysis.site_effects), _ERRORS.get(analysis.errors)))
    if analysis.per_site:
        yield "PUBLISHES EACH SITE'S OWN ESTIMATES"
