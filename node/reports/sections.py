"""The report of a task's result. The terminal, notebooks, the dashboard and the files only draw its sections."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.results import Findings
from bflnode.node.support.result_table import ResultTable, flat_record, plain_table

from . import analysis_plots
from .analysis_plots import Figure
from .analysis_tables import result_tables, summary, survival_table, title
from .cautions import cautions_for, notes_of, subgroup_cautions
from .naming import members
from .study_tables import plan_tables

_NO_GROUPS = "Curves by group need a categorical column with few levels, and enough events in each."


@dataclass(frozen=True, slots=True)
class Section:
    """A part of a report. Each table and figure carries the cautions that concern it, so that it can stand alone.

    Attributes:
        findings: the analysis that it shows; for other sections, the whole result.
        label: the name of its analysis in a plan; otherwise empty.
        obstacle: the reason for which the analysis has no result; otherwise empty.
        supplements: tables that are too long to print.
        figures: by file stem.
    """

    heading: str
    findings: Findings
    covers_one_analysis: bool = False
    label: str = ""
    obstacle: str = ""
    facts: Sequence[tuple[str, str]] = ()
    notes: Sequence[Note] = ()
    tables: Sequence[ResultTable] = ()
    supplements: Sequence[ResultTable] = ()
    figures: Mapping[str, Figure] = field(default_factory=dict)

    @property
    def cautions(self) -> list[str]:
        """The texts to show before the tables."""
        return [one["text"] for one in self.notes if one["severity"] == "caution"]

    @property
    def remarks(self) -> list[str]:
        """The texts to show after the tables."""
        return [one["text"] for one in self.notes if one["severity"] != "caution"]

    @property
    def survival_tables(self) -> list[ResultTable]:
        """A table for each of the findings' curves."""
        return [table for table in (*self.tables, *self.supplements) if table.name == "survival"]

    def legend(self, table: ResultTable) -> list[str]:
        """A table's notes without the cautions, which a whole section shows only once."""
        return [text for text in table.notes if text not in self.cautions]


def report_sections(found: Findings, *, with_figures: bool = False, terms: Sequence[str] = ()) -> list[Section]:
    """The sections in order: the plan, each analysis, the subgroups and the sites' accounts.

    Args:
        found: the findings of a task or of one analysis, or a node's answer with its additional keys.
        with_figures: whether to draw the figures.
        terms: the rows of forest plots, as for `analysis_plots.figures`.

    Raises:
        FigureError: no analysis has one of the terms.
    """
    figures = analysis_plots.figures(found, terms) if with_figures else {}
    results = [_analysis_section(label, one) for label, one in members(found)]
    if found.get("subgroups"):
        results.append(_subgroup_section(found))
    sections = [_plan_section(found)] if found.get("analyses") else []
    for section in results:
        own = {stem: figure for stem, figure in figures.items() if figure.analysis == section.label}
        sections.append(replace(section, figures=own))
    compared = (one for section in results for one in section.findings.get("per_site", ()))
    has_unnamed = any("name" not in own for one in compared for own in one["estimates"])
    if has_unnamed and (accounts := _site_accounts(found)):
        sections.append(Section("Accounts of the sites", found, facts=accounts))
    return sections


def _plan_section(plan: Findings) -> Section:
    compared = {one["analysis"] for one in plan.get("subgroups", ())}
    notes = [one for one in notes_of(plan) if compared.isdisjoint(one["subjects"])]
    facts = [("sites", str(plan["sites"])), *_task_facts(plan)]
    return Section(f"Plan of {len(plan['analyses'])} analyses", plan, facts=facts, notes=notes)


def _analysis_section(label: str, found: Findings) -> Section:
    heading = f"{label}: {title(found)}" if label else title(found)
    notes = notes_of(found)
    if found["status"] != "finished":
        return Section(heading, found, covers_one_analysis=True, label=label, obstacle=_obstacle(found), notes=notes)
    curves = [survival_table(found, curve) for curve in found["curves"]]
    printed_curves = len(curves) if "table_one" in found else 1
    if len(curves) == 1 and "table_one" not in found:
        notes.append(note("no-curves", _NO_GROUPS))

    def marked(*tables: ResultTable) -> list[ResultTable]:
        return [table.with_cautions(cautions_for(notes, table.name)) for table in tables]

    return Section(
        heading,
        found,
        covers_one_analysis=True,
        label=label,
        facts=[*summary(found), *_task_facts(found)],
        notes=notes,
        tables=marked(*result_tables(found), *curves[:printed_curves]),
        supplements=marked(*curves[printed_curves:], *_data_tables(found)),
    )


def _subgroup_section(plan: Findings) -> Section:
    notes, tables = [], []
    for name in dict.fromkeys(one["analysis"] for one in plan["subgroups"]):
        own: Findings = {**plan, "subgroups": [one for one in plan["subgroups"] if one["analysis"] == name]}
        cautions = subgroup_cautions(plan, name)
        notes += cautions
        tables += [table.with_cautions(cautions_for(cautions, "subgroups")) for table in plan_tables(own)]
    return Section("Subgroups", plan, notes=notes, tables=tables)


def _data_tables(found: Findings) -> Iterator[ResultTable]:
    if covariance := found.get("covariance"):
        terms = [one["term"] for one in found["coefficients"]]
        rows = [[term, *map(str, row)] for term, row in zip(terms, covariance, strict=False)]
        yield ResultTable("Covariance matrix", ["term", *terms], rows, "covariance")
    bins = [{"column": one["name"], **flat_record(part)} for one in found["variables"] for part in one["histogram"]]
    if bins:
        yield plain_table("Histograms", "histograms", bins)


def _obstacle(answer: Mapping[str, Any]) -> str:
    if answer["status"] == "failed":
        return f"The analysis failed: {answer['message']}."
    if answer["status"] == "unavailable":
        return "This node is still fetching the result from its peers."
    when = f"after round {answer['round']}" if answer.get("round") else "yet"
    return f"The analysis has not finished: there is no result {when}."


def _task_facts(answer: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Only a node's answer has `model` and `round`. A report that 0.3.0 stored lacks `rounds` and `stages`."""
    if answer.get("model"):
        yield "model", answer["model"]
    if stages := answer.get("stages"):
        yield "rounds", f"{answer['rounds']}, and {stages} {'stage' if stages == 1 else 'stages'} of disclosure checks"
    elif rounds := answer.get("round", answer.get("rounds")):
        yield "rounds", str(rounds)


def _site_accounts(answer: Mapping[str, Any]) -> list[tuple[str, str]]:
    return [(f"site {number}", account) for number, account in enumerate(answer.get("cohort", ()), 1)]
