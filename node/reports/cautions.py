"""Selects the notes that belong to an analysis, a table or a comparison of subgroups."""

from collections.abc import Iterable

from bflnode.fl.sums.analyses.notes import Note, note
from bflnode.fl.sums.analyses.results import Findings, analysis_label


def notes_of(found: Findings) -> list[Note]:
    """The typed notes of one analysis, or a plan's own."""
    return list(found.get("typed_notes", ()))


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
