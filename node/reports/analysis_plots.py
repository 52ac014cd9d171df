"""The figures of a task's result: which ones it has, and their rows, titles and footnotes."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from os import PathLike
from pathlib import Path
from typing import Any

from bflnode.fl.analyses.results import INTERCEPT, Coefficient, Comparison, Findings, TermGroup
from bflnode.storage.durable import atomic_file

from .analysis_tables import RATIOS, option_facts, term_label, title
from .cautions import cautions_for, notes_of, subgroup_cautions
from .curve_figures import draw_calibration, draw_histogram, draw_spline, draw_survival, numbers_at_risk
from .drawing import Drawing
from .forest_figure import ForestRow, draw_forest
from .naming import by_stem, members
from .noisy_tables import is_noisy
from .result_text import p_text

SPLINE_POINTS = 60
"""Straight pieces of a spline's curve; more are not visible."""

MAX_LISTED = 40
"""Terms that an error message offers."""

_NOISE = "Error bars are 95 % noise intervals."

_TABLES_OF_FIGURE = {
    "forest": ("estimates", "joint-tests", "hazards-tests"),
    "sites": ("estimates", "sites", "sites-heterogeneity"),
    "spline": ("estimates",),
    "survival": ("survival", "log-rank"),
    "calibration": ("calibration", "summary"),
    "histogram": ("histograms", "columns", "table1"),
}
"""A figure carries the cautions of the tables that it illustrates."""


class FigureError(ValueError):
    """A chosen term is in none of the analyses."""


@dataclass(frozen=True, slots=True, repr=False)
class Figure:
    """A standalone SVG document.

    Attributes:
        kind: "forest", "subgroups", "sites", "survival", "spline", "calibration" or "histogram".
        analysis: the label of its analysis in a plan; empty for a task's only analysis, and for subgroups.
        subject: its column or coefficient, if it has one.
    """

    kind: str
    analysis: str
    subject: str
    title: str
    svg: str

    def save(self, path: str | PathLike[str], *, force: bool = False) -> None:
        """Write the document. Raises `FileExistsError` unless `force` allows replacing a file."""
        path = Path(path)
        if path.suffix.lower() != ".svg":
            raise ValueError(f"{path}: figures are SVG, so end the name with .svg")
        if path.exists() and not (force and path.is_file()):
            raise FileExistsError(f"{path} already exists: choose another name, or pass force=True to replace a file")
        with atomic_file(path) as file:
            file.write(self.svg.encode())

    def __repr__(self) -> str:
        return f"<Figure: {self.title}>"

    def _repr_svg_(self) -> str:
        return self.svg


@dataclass(frozen=True, slots=True)
class _Sketch:
    """A figure without its analysis."""

    kind: str
    subject: str
    title: str
    drawing: Drawing
    notes: Sequence[str]


def figures(found: Findings, terms: Sequence[str] = ()) -> dict[str, Figure]:
    """The figures of all finished analyses, by file stem.

    Args:
        found: the findings of a task, or of one analysis in its plan.
        terms: the rows of forest plots, in order: formula terms, columns or coefficients. By default, a model's plot
            has all terms, and subgroups and sites are compared in the first term of the formula.

    Raises:
        FigureError: no analysis has one of the terms.
    """
    terms = [terms] if isinstance(terms, str) else terms
    finished = [(label, one) for label, one in members(found) if one["status"] == "finished"]
    _check_terms([one for _, one in finished], terms)
    sketches = [("", sketch) for sketch in _subgroup_forests(found, terms)]
    for label, one in finished:
        own = (*_model_forest(one, terms), *_site_forests(one, terms), *_splines(one), *_survival(one), *_others(one))
        sketches += [(label, replace(sketch, notes=[*sketch.notes, *_result_notes(one, sketch)])) for sketch in own]
    named = []
    for label, sketch in sketches:
        heading = f"{label}: {sketch.title}" if label else sketch.title
        figure = Figure(
            sketch.kind, label, sketch.subject, heading, sketch.drawing.document(heading, filter(None, sketch.notes))
        )
        named.append(((label, sketch.kind, sketch.subject), figure))
    return by_stem(named)


def without_terms(found: Findings, terms: Sequence[str]) -> list[str]:
    """The labels of the regressions that get no forest plot, because they have none of the chosen terms."""
    return [label for label, one in members(found) if terms and _groups(one) and not _chosen(one, terms)]


def _result_notes(found: Findings, sketch: _Sketch) -> Iterator[str]:
    """A figure's cautions, the gaps in its curves, and the specification of its analysis."""
    notes = notes_of(found)
    own = [one for one in notes if not one["subjects"] or sketch.subject in one["subjects"]]
    # Only a histogram is independent of the other columns.
    yield from cautions_for(own if sketch.kind == "histogram" else notes, *_TABLES_OF_FIGURE[sketch.kind])
    if sketch.kind == "survival":
        yield from (one["text"] for one in notes if one["code"] == "curve-gaps" and sketch.subject in one["subjects"])
    yield from _specifications([found])


def _groups(found: Findings) -> list[TermGroup]:
    """The terms without the intercept."""
    return [group for group in found["term_groups"] if group["term"] != INTERCEPT]


def _chosen(found: Findings, terms: Sequence[str]) -> list[tuple[TermGroup, list[Coefficient]]]:
    """The terms that the names select, each with its selected coefficients."""
    groups, selected = _groups(found), dict[int, list[str]]()
    for name in terms:
        for index, group in enumerate(groups):
            is_whole = _spelling(name) == _spelling(group["term"]) or name == _column(group)
            if names := [one for one in group["coefficients"] if is_whole or one == name]:
                selected[index] = list(dict.fromkeys([*selected.get(index, ()), *names]))
    # Two columns can give a coefficient the same name, so each term takes its own in order.
    waiting: dict[str, list[Coefficient]] = {}
    for one in found["coefficients"]:
        waiting.setdefault(one["term"], []).append(one)
    own = [{name: waiting[name].pop(0) for name in group["coefficients"]} for group in groups]
    selected = selected if terms else {index: group["coefficients"] for index, group in enumerate(groups)}
    return [(groups[index], [own[index][name] for name in names]) for index, names in selected.items()]


def _spelling(term: str) -> list[str]:
    """Equal for "sex:arm" and "arm : sex"."""
    return sorted(factor.strip().replace(", ", ",") for factor in term.split(":"))


def _column(group: TermGroup) -> str:
    """The column of a main effect such as "log(age)" or "per(age, 10)"; else the term."""
    match = re.fullmatch(r"(?:log|log1p|cut|spline)\(([^:]+)\)|(?:per|power)\(([^:]+), [^,:]+\)", group["term"])
    return match[1] or match[2] if match else group["term"]


def _check_terms(analyses: Sequence[Findings], terms: Sequence[str]) -> None:
    for name in terms:
        if not any(_chosen(one, [name]) for one in analyses):
            known = list(dict.fromkeys(group["term"] for one in analyses for group in _groups(one)))
            listed = ", ".join(known[:MAX_LISTED]) + (", ..." if len(known) > MAX_LISTED else "")
            advice = f"choose from {listed}" if known else "only regressions have terms, so choose none"
            raise FigureError(f"no finished analysis has the term {name!r}: {advice}")


def _model_forest(found: Findings, terms: Sequence[str]) -> Iterator[_Sketch]:
    chosen = _chosen(found, terms)
    rows = [row for group, coefficients in chosen for row in _term_rows(found, group, coefficients, terms)]
    if not any(row.estimate for row in rows):
        return
    shown = [group for group, _ in chosen]
    others = ", ".join(group["term"] for group in _groups(found) if group not in shown)
    has_joint_test = any(row.p and not row.estimate for row in rows)
    names = {group["term"] for group in _groups(found)}
    has_interaction = any(":" in name and not names.isdisjoint(name.split(":")) for name in names)
    notes = [
        f"{_counts_text(found)} Wald tests and intervals.",
        _method_text(found),
        "A p-value without an estimate tests all coefficients of its term." * has_joint_test,
        others and f"The model also has {others}.",
        "A term within an interaction has this effect at the other terms' reference level, or at 0." * has_interaction,
    ]
    yield _Sketch("forest", "", title(found), _draw_effects(found, rows, "Term"), notes)


def _term_rows(
    found: Findings, group: TermGroup, chosen: list[Coefficient], terms: Sequence[str]
) -> Iterator[ForestRow]:
    joint = next((p_text(test["p"]) for test in found.get("joint_tests", ()) if test["term"] == group["term"]), "")
    is_spline = group["knots"] or (joint and re.search(r"(^|:)spline\(", group["term"]))
    if is_spline and not any(one["term"] in terms for one in chosen):  # a basis function's coefficient means little
        yield ForestRow(group["term"], text="several coefficients", p=joint)
        return
    reference = next((one for one in found["references"] if one["column"] == chosen[0]["column"]), None)
    if reference is None or chosen[0]["level"] is None:
        if has_heading := len(group["coefficients"]) > 1:
            yield ForestRow(group["term"], role="heading", p=joint)
        for one in chosen:
            yield ForestRow(term_label(one), one, role="member" if has_heading else "plain", p=p_text(one["p"]))
        return
    yield ForestRow(group["term"], role="heading", p=joint)
    yield ForestRow(reference["level"], text="reference", role="reference", counts=[f"{reference['rows']:,}"])
    for one in chosen:
        counts = [f"{one['rows']:,}"]
        yield ForestRow(str(one["level"]), one, "", "member", counts, p_text(one["p"]), _effect_label(one))


def _compared_terms(found: Findings, terms: Sequence[str]) -> dict[str, Coefficient]:
    """The coefficients that get a forest plot of subgroups or sites."""
    chosen = _chosen(found, terms)
    return {one["term"]: one for _, own in (chosen if terms else chosen[:1]) for one in own}


def _site_forests(found: Findings, terms: Sequence[str]) -> Iterator[_Sketch]:
    wanted = _compared_terms(found, terms)
    for comparison in (one for one in found.get("per_site", ()) if one["term"] in wanted):
        term, spread = wanted[comparison["term"]], comparison["heterogeneity"]
        rows = [_estimate_row(one, "plain") for one in comparison["estimates"]]
        rows.append(ForestRow("All sites", term, "", "summary", [f"{found['rows_used']:,}"], p_text(term["p"])))
        notes = [
            spread and f"Heterogeneity: {_heterogeneity_text(spread)}, τ² = {spread['tau_squared']:.3g}.",
            f"{title(found)}. The diamond is the estimate from all rows.",
            _model_text(found),
            _method_text(found),
        ]
        drawing = _draw_effects(found, rows, "Site")
        yield _Sketch("sites", term["term"], f"{_effect_label(term)}, by site", drawing, [one or "" for one in notes])


def _subgroup_forests(found: Findings, terms: Sequence[str]) -> Iterator[_Sketch]:
    """One plot for each effect, with all analyses that estimate it for the same outcome."""
    plots: dict[tuple[object, ...], list[tuple[Comparison, list[Findings], Findings, Coefficient]]] = {}
    for comparison in found.get("subgroups", ()):
        levels = [one for one in found["analyses"] if one["name"] == comparison["analysis"]]
        for model in levels:
            if term := _compared_terms(model, terms).get(comparison["term"]):
                key = (term["term"], term["reference"], title(model), model["time"])
                plots.setdefault(key, []).append((comparison, levels, model, term))
                break
    for blocks in plots.values():
        rows, notes, (_, _, model, term) = [], [], blocks[0]
        for comparison, levels, _, _ in blocks:
            column, spread = str(comparison["by"]), comparison["heterogeneity"]
            is_repeated = sum(other["by"] == column for other, *_ in blocks) > 1
            heading = f"{column} ({comparison['analysis']})" if is_repeated else column
            rows.append(ForestRow(heading, role="heading", p=p_text(spread["p"]) if spread else ""))
            estimates = {one["label"]: _estimate_row(one, "member", has_p=False) for one in comparison["estimates"]}
            labels = (str(one["level"]) for one in levels)
            rows += [estimates.get(label, ForestRow(label, text="no estimate", role="member")) for label in labels]
            notes += [f"Heterogeneity by {heading}: {_heterogeneity_text(spread)}."] if spread else []
        notes.append(f"{title(model)}, fitted separately in each subgroup.")
        notes += dict.fromkeys(f"{_model_text(own)} {_method_text(own)}".strip() for _, _, own, _ in blocks)
        for comparison, levels, _, _ in blocks:
            notes += _specifications([one for one in levels if one["status"] == "finished"])
            notes += cautions_for(subgroup_cautions(found, comparison["analysis"]), "subgroups")
        drawing = _draw_effects(model, rows, "Subgroup", "p, heterogeneity")
        yield _Sketch("subgroups", term["term"], f"{_effect_label(term)}, by subgroup", drawing, notes)


def _specifications(analyses: Sequence[Findings]) -> list[str]:
    return [one["text"] for found in analyses for one in notes_of(found) if one["code"] == "specification"]


def _estimate_row(estimate: Mapping[str, Any], role: str, *, has_p: bool = True) -> ForestRow:
    counts = ["" if estimate["rows"] is None else f"{estimate['rows']:,}"]
    label = estimate.get("name", estimate["label"])
    return ForestRow(label, estimate, "", role, counts, p_text(estimate["p"]) if has_p else "")


def _heterogeneity_text(spread: Mapping[str, Any]) -> str:
    return (
        f"Q = {spread['q']:.2f} on {spread['df']} df, {_p_clause(spread['p'])}, I² = {100 * spread['i_squared']:.0f} %"
    )


def _draw_effects(found: Findings, rows: Sequence[ForestRow], heading: str, p_heading: str = "p") -> Drawing:
    headings = [heading, "n", f"{RATIOS.get(found['analysis'], 'coefficient').capitalize()} (95 % CI)", p_heading]
    return draw_forest(rows, headings, _effect_title(found), is_ratio=found["analysis"] in RATIOS)


def _splines(found: Findings) -> Iterator[_Sketch]:
    for group in (group for group in _groups(found) if group["knots"] and found["covariance"]):
        from bflnode.fl.analyses.regressions.inference import spline_curve

        column, knots = group["term"].removeprefix("spline(").removesuffix(")"), group["knots"]
        reference = knots[(len(knots) - 1) // 2]
        grid = (knots[0] + (knots[-1] - knots[0]) * step / SPLINE_POINTS for step in range(1, SPLINE_POINTS))
        values = sorted({*knots, *grid})
        effects = dict(zip(values, spline_curve(found, column, values, reference), strict=True))
        titles = (_with_unit(found, column), _effect_title(found))
        interacts = any(group["term"] in other["term"] and other != group for other in _groups(found))
        notes = [
            f"{title(found)}. Restricted cubic spline between its outer knots (triangles), with a pointwise 95 % "
            "confidence band.",
            "The curve holds at the reference level of the terms that it interacts with, or at 0." * interacts,
            _method_text(found),
        ]
        drawing = draw_spline(effects, knots, titles, is_ratio=found["analysis"] in RATIOS)
        yield _Sketch("spline", column, f"Effect of {column}, relative to {reference:.10g}", drawing, notes)


def _survival(found: Findings) -> Iterator[_Sketch]:
    test = found.get("log_rank")
    for column, own in groupby(found["curves"], lambda curve: curve["column"]):
        curves = [curve for curve in own if curve["points"]]
        if not curves:
            continue
        remark = f"Log-rank {_p_clause(test['p'])}" if test and test["term"] == column else ""
        drawing = draw_survival(curves, _with_unit(found, found["time"] or "Time"), remark)
        has_dash = any(
            time not in numbers_at_risk(curve) and time <= max(one["points"][-1]["time"] for one in curves)
            for curve in curves
            for time in curve.get("ticks", ())
        )
        notes = [
            f"Event: {found['target'] or 'class'} = {found['event']}. Unadjusted estimates from binned times, with "
            "95 % confidence intervals. Between two points, the curve lies somewhere in the shaded box."
            + " The log-rank test is stratified by site."
            * bool(remark),
            "A number at risk counts those without an event who were followed until at least its time."
            + " A dash marks a number that is not reported." * has_dash,
        ]
        heading = (
            ("Unadjusted " if found["coefficients"] else "")
            + "Kaplan-Meier survival"
            + ("" if column is None else f" by {column}")
        )
        yield _Sketch("survival", column or "", heading, drawing, notes)


def _others(found: Findings) -> Iterator[_Sketch]:
    """The calibration plot and the histograms."""
    notes = [_NOISE] if is_noisy(found) else []
    if found["calibration"]:
        legend = "Each point is a group of similar predicted risk. The dashed line is perfect calibration."
        yield _Sketch("calibration", "", "Calibration", draw_calibration(found["calibration"]), [legend, *notes])
    for variable in (one for one in found["variables"] if len(one["histogram"]) > 1):
        name, counted = variable["name"], "Persons" if is_noisy(found) else "Rows"
        drawing = draw_histogram(variable["histogram"], _labelled(name, variable["unit"]), counted)
        legend = "The white outer bins are open-ended. Areas are proportional to counts."
        yield _Sketch("histogram", name, f"Histogram of {name}", drawing, [legend, *notes])


def _effect_label(term: Coefficient) -> str:
    return term_label(term) + ("" if term["reference"] is None else f" vs {term['reference']}")


def _effect_title(found: Findings) -> str:
    if ratio := RATIOS.get(found["analysis"]):
        return f"{ratio.capitalize()} (log scale)"
    return f"Difference in {_with_unit(found, found['target'] or 'the outcome')}"


def _with_unit(found: Findings, column: str) -> str:
    return _labelled(column, found.get("units", {}).get(column, ""))


def _labelled(column: str, unit: str) -> str:
    label = f"{column} ({'days since 1970-01-01' if unit == 'date' else unit})"
    return column if unit.casefold() in ("", column.casefold()) and unit != "date" else label


def _p_clause(p_value: float) -> str:
    text = p_text(p_value)
    return f"p < {text[1:]}" if text.startswith("<") else f"p = {text}"


def _counts_text(found: Findings) -> str:
    events = "" if found["events"] is None else f", {found['events']:,} events"
    return f"n = {found['rows_used']:,}{events}, {found['sites']} sites."


def _model_text(found: Findings) -> str:
    options = found.get("options")
    return f"Model: {options['formula']}." if options else ""


def _method_text(found: Findings) -> str:
    sentences = [f"{name.capitalize()}: {text}." for name, text in option_facts(found)]
    if (imputation := found.get("imputation")) and imputation["missing"]:
        sentences.append(f"Pooled over {imputation['imputations']} imputations by Rubin's rules.")
    return " ".join(sentences)
