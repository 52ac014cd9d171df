"""Adds a finished regression's coefficients, tests and notes to its findings. Not part of consensus."""

from collections.abc import Iterator

import numpy as np

from bflnode.fl.analyses.design import Design, reference_levels
from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.results import (
    ALL_TERMS,
    Coefficient,
    Findings,
    ModelOptions,
    ReferenceLevel,
    TermGroup,
    add_note,
    add_notes,
)
from bflnode.fl.analyses.state import State
from bflnode.fl.formulas.terms import quoted, value_text
from bflnode.fl.formulas.text import formula_text, subset_text
from bflnode.fl.sums.linalg import symmetric

from .diagnostics import term_groups
from .families import Family
from .imputation_report import imputation, pooling_notes
from .inference import InferenceError, barnard_rubin, chi_squared_test, estimate, wald_test
from .site_check import site_check_notes

EVENTS_PER_TERM = 10
"""The usual rule of thumb for logistic and Cox regression."""

FEW_CLUSTERS = 50
"""With fewer independent units, the sandwich estimator and normal quantiles give intervals that are too narrow."""


def model_options(family: Family) -> ModelOptions:
    """How the model treats sites, standard errors and weights."""
    planned, sites = family.planned, "fixed" if family.has_own_baseline else "random" if family.is_random else "none"
    options = ModelOptions(
        formula=formula_text(planned) if planned else _unplanned_formula(family),
        subset=(planned and subset_text(planned)) or None,
        site_effects=sites,
        errors=planned.errors if planned else "model",
        weights=(planned and planned.weights) or None,
        propensity=(planned and planned.propensity) or None,
        offset=planned.offset.text if planned and planned.offset else None,
        entry=(planned and planned.entry) or None,
        strata=list(planned.strata) if planned else [],
        hazard_cuts=list(family.cuts),
    )
    if planned and planned.complete_rows:
        options["complete_rows"] = list(planned.complete_rows)
    return options


def _unplanned_formula(family: Family) -> str:
    schema, task = family.schema, family.task
    response = quoted(schema.target) + (f" == {value_text(schema.class_names[1])}" if schema.classes else "")
    if schema.time and task.analysis.has_curves:
        response = f"Surv({quoted(schema.time.name)}, {response})"
    columns = [schema.columns[at] for at in task.columns] or schema.columns
    return f"{response} ~ {' + '.join(quoted(column.name) for column in columns)}"


def add_estimates(found: Findings, design: Design, family: Family, state: State) -> None:
    """Add everything but the survival curves."""
    found["metrics"] |= {name: state.number(name) for name in ("concordance", "site_sd") if name in state.arrays}
    if "persons" in state.arrays:
        found["metrics"]["persons"] = state.number("persons")
    _add_coefficients(found, design, family, state)
    _add_tests(found, design, state)
    if family.task.checks_sites:
        add_notes(found, site_check_notes(state))
    add_notes(found, _data_notes(found, design, family, state))
    add_notes(found, _method_notes(found, family, state))
    if "imputation" in found:
        add_notes(found, pooling_notes(found))


def _add_coefficients(found: Findings, design: Design, family: Family, state: State) -> None:
    terms, counts = design.terms, state["counts"]
    references, fitted = reference_levels(terms, counts), design.fitted(counts)
    for column, index in references.items():
        level = str(terms[index].level)
        found["references"].append(ReferenceLevel(column=column, level=level, rows=int(counts[index])))
    order = np.argsort([terms[index].position is None for index in fitted], kind="stable")
    if "between" in state.arrays:
        found["imputation"] = imputation(family, state, symmetric(state["between"])[np.ix_(order, order)].tolist())
    for place, position in enumerate(order):
        term, value = terms[fitted[position]], float(state["estimates"][position])
        value += family.offset(state) if term.position is None else 0
        error = float(state["errors"][position])
        between = found["imputation"]["between"][place][place] if "imputation" in found else 0.0
        found["coefficients"].append(
            Coefficient(
                term=term.name,
                column=term.column,
                level=term.level,
                reference=None if term.level is None else terms[references[term.column]].level,
                unit=term.unit,
                rows=int(counts[fitted[position]]),
                **estimate(found, value, error, between),  # type: ignore[typeddict-item]  # the optional keys follow
            )
        )
        if "imputation" in found:
            freedom, fraction = barnard_rubin(found["imputation"], error * error, between)
            found["coefficients"][-1] |= {"df": freedom, "fmi": fraction}
    if "covariance" in state.arrays:
        found["covariance"] = symmetric(state["covariance"])[np.ix_(order, order)].tolist()


def _add_tests(found: Findings, design: Design, state: State) -> None:
    fitted = [design.terms[index] for index in design.fitted(state["counts"])]
    groups = term_groups(fitted)
    for name, positions in groups.items():
        parts = fitted[positions[0]].parts
        knots = list(parts[0].factor.numbers) if len(parts) == 1 and parts[0].factor.kind == "spline" else []
        found["term_groups"].append(
            TermGroup(term=name, coefficients=[fitted[at].name for at in positions], knots=knots)
        )
        if len(positions) > 1 and found["covariance"]:
            try:
                found["joint_tests"].append(wald_test(found, name))
            except InferenceError as error:
                add_note(found, "no-joint-test", f"There is no joint test of {name}, because {error}.")
    if "hazards_tests" in state.arrays:
        sizes = [*((name, len(positions)) for name, positions in groups.items()), (ALL_TERMS, len(fitted))]
        tests = zip(sizes, state["hazards_tests"].tolist(), strict=True)
        found["hazards_tests"] = [chi_squared_test(name, statistic, size) for (name, size), statistic in tests]


def _data_notes(found: Findings, design: Design, family: Family, state: State) -> Iterator[Note]:
    if empty := [term.name for term, count in zip(design.terms, state["counts"], strict=True) if not count]:
        yield note("empty-levels", f"Levels without rows are left out: {', '.join(empty)}.")
    if idle := state.sites - int(state.number("informative_sites")):
        reason = "they have no complete rows, or their outcome does not vary"
        yield note("uninformative-sites", f"{idle} of {state.sites} sites do not affect the estimates: {reason}.")
    if (events := found["events"]) is not None:
        rarer = family.effective_events(events, found["rows_used"])
        if rarer < EVENTS_PER_TERM * len(found["coefficients"]):
            yield note(
                "few-events", f"With fewer than {EVENTS_PER_TERM} events per term, the intervals may be unreliable."
            )


def _method_notes(found: Findings, family: Family, state: State) -> Iterator[Note]:
    persons = found["metrics"].get("persons", found["rows_used"])
    if family.planned and family.planned.errors == "clustered" and (sites := int(state.number("sites_without_unit"))):
        yield note(
            "not-clustered" if sites == state.sites else "partly-clustered",
            f"At {sites} of {state.sites} sites the dataset names no person column, so each row counts as one person. "
            "If persons have several rows there, add the dataset again with `--unit COLUMN`.",
        )
    elif "persons" in state.arrays and state.number("sites_without_unit"):
        yield note("unknown-persons", "Where a dataset names no person column, each row counts as one person.")
    if persons < found["rows_used"] and not family.is_robust:
        yield note(
            "repeated-events", 'Persons have several rows. If they can have several events, set errors = "clustered".'
        )
    if family.is_robust and persons < FEW_CLUSTERS:
        yield note(
            "few-clusters", f"With fewer than {FEW_CLUSTERS} persons, robust standard errors tend to be too small."
        )
    if family.planned and family.planned.propensity:
        yield note(
            "estimated-weights",
            "The standard errors treat the propensity weights as known, which usually makes them a little too large.",
        )
    if family.is_random and not state.number("site_sd"):
        yield note(
            "no-site-variance",
            "The sites differ no more than chance explains, so the estimates equal those with a common intercept.",
        )
    if "events" in state.arrays and family.diagnostics_layout(1) and not found["hazards_tests"]:
        reason = "an event has time 0, or the event times hardly differ"
        if family.omits_hazards_test:
            reason = "it is invalid with sampling or propensity weights"
        yield note("no-hazards-test", f"There is no test of proportional hazards: {reason}.")
    elif found["hazards_tests"] and (family.is_weighted or persons < found["rows_used"]):
        yield note(
            "model-based-hazards-test",
            "The test of proportional hazards is model-based, as in R: with weights or repeated events it is a guide.",
        )
