"""Selects the notes that belong to an analysis, a table or a comparison of subgroups."""

from collections.abc import Iterable

from bflnode.fl.analyses.known_faults import version_2_notes
from bflnode.fl.analyses.notes import Note, note
from bflnode.fl.analyses.results import Findings, analysis_label

_VERSION_1_CURVES = (
    "Warning: the survival curves are from version 1 of the analysis. They can be far too low from the time at which "
    "many patients' follow-up ends, and the last point can lie after that end."
)


def notes_of(found: Findings) -> list[Note]:
    """The typed notes of one analysis, or a plan's own.

    Testnet reports that 0.3.0 and 0.4.0 stored have only texts. Each then counts as a caution about all tables.
    """
    if "typed_notes" in found:
        return list(found["typed_notes"])
    notes = [Note(code="other", severity="caution", text=text, tables=[], subjects=[]) for text in found["notes"]]
    if found["curves"] and found.get("version") is None:  # 0.4.0 has its own note
        notes.append(note("version-1-curves", _VERSION_1_CURVES))
    return [*notes, *version_2_notes(found)]


def cautions_for(notes: Iterable[Note], *tables: str) -> list[str]:
    """The texts of the cautions that concern any of these tables."""
    return [one["text"] for one in notes if _qualifies(one, *tables)]


def subgroup_cautions(plan: Findings, name: str) -> list[Note]:
    """The cautions of a comparison of subgroups: those about each level's estimates, and about absent levels."""
    levels = [one for one in plan["analyses"] if one["name"] == name]
    fits = [one for one in levels if one["status"] == "finished"]
    cautions = {one["text"]: one for one in notes_of(plan) if name in one["subjects"]}
    for level in levels:
        label = analysis_label(name, level["by"], level["level"])
        if level["status"] == "failed":
            text = f"The comparison of subgroups leaves out {label}, which failed."
            cautions[text] = note("failed-subgroup", text, [name])
        for one in (one for one in notes_of(level) if _qualifies(one, "estimates")):
            is_shared = all(one["text"] in fit["notes"] for fit in fits)
            text = f"{name if is_shared else label}: {one['text']}"
            cautions[text] = {**one, "text": text, "tables": ["subgroups"], "subjects": [name]}
    return list(cautions.values())


def _qualifies(one: Note, *tables: str) -> bool:
    return one["severity"] == "caution" and (not one["tables"] or any(name in one["tables"] for name in tables))
