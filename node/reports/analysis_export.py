"""The sections of a report as tables for CSV files."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from bflnode.fl.analyses.results import Findings
from bflnode.node.support.result_table import Record, ResultTable, flat_record, plain_table

from .analysis_tables import title
from .cautions import cautions_for
from .naming import by_stem
from .result_text import curve_label
from .sections import Section, report_sections

_SUMMARY_KEYS = ("analysis", "status", "message", "target", "event", "version", "sites")
_COUNT_KEYS = ("rows_used", "rows_dropped", "rows_excluded", "events", "intervals")


def export_tables(found: Findings) -> dict[str, ResultTable]:
    """The tables of all finished analyses by file stem, with "summary", which also has the failed ones, and "notes"."""
    sections = report_sections(found)
    summary = plain_table("Analyses", "summary", (_summary_record(one) for one in sections if one.covers_one_analysis))
    named = [(["summary"], summary), (["notes"], plain_table("Notes", "notes", _note_records(sections)))]
    named += [([section.label, table.name], table) for section in sections for table in _file_tables(section)]
    return by_stem((parts, table) for parts, table in named if table.rows)


def _file_tables(section: Section) -> list[ResultTable]:
    """The section's tables, with all survival curves in one."""
    tables = {table.name: table for table in (*section.tables, *section.supplements)}
    if curves := section.survival_tables:
        labels = map(curve_label, section.findings["curves"])
        tables["survival"] = replace(
            curves[0],
            title="Kaplan-Meier estimates",
            headings=["group", *curves[0].headings],
            rows=[[label, *row] for label, table in zip(labels, curves, strict=True) for row in table.rows],
            records=[record for table in curves for record in table.records],
        )
    return list(tables.values())


def _summary_record(section: Section) -> Record:
    """The section's facts at full precision."""
    found = section.findings
    values, is_finished = dict(found), found["status"] == "finished"
    keys = (*_SUMMARY_KEYS, *_COUNT_KEYS) if is_finished else _SUMMARY_KEYS
    figures = {key: values[key] for key in keys if key in values} | found["metrics"]
    if "intervals" in found:  # a private analysis does not count these
        figures = {key: value for key, value in figures.items() if key not in ("rows_dropped", "rows_excluded")}
    if "persons" in figures and _lacks_person_column(section):
        figures["persons"] = None
    options = {key: value for key, value in (found.get("options") or {}).items() if key in ("formula", "subset")}
    options |= {"subset": found["subset"]} if found.get("subset") else {}
    record = _named(found) | {"title": title(found)} | options | flat_record(figures)
    if "too_noisy" in found:
        record["too_noisy"] = " ".join(found["too_noisy"])
    if cautions := cautions_for(section.notes, "summary"):
        record["warning"] = " ".join(cautions)
    return record


def _lacks_person_column(section: Section) -> bool:
    """Whether a site has counted its rows as persons."""
    return any(one["code"] in ("not-clustered", "partly-clustered", "unknown-persons") for one in section.notes)


def _note_records(sections: Sequence[Section]) -> Iterator[Record]:
    for section in sorted(sections, key=lambda one: not one.covers_one_analysis):
        named = _named(section.findings)
        for note in section.notes:
            yield named | {"note": note["text"], "code": note["code"], "severity": note["severity"]}
        for table in section.tables:
            for text in section.legend(table):
                yield named | {"note": f"{table.title}: {text}", "code": "legend", "severity": "remark"}


def _named(found: Findings) -> dict[str, object]:
    return {"name": found.get("name", ""), "by": found.get("by"), "level": found.get("level")}
