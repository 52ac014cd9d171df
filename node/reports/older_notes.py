"""Classifies the notes of nodes before 0.5.0, which send only texts. No other code inspects a note's wording.

The patterns describe released texts, so a new or reworded note changes nothing here.
"""

import re

from bflnode.fl.sums.analyses.notes import Note, note
from bflnode.fl.sums.analyses.results import Findings

OLD_CURVES = (
    "Warning: these curves are from version 1 of the analysis. They can be far too low from the time at which many "
    "patients' follow-up ends, and the last point can lie after that end."
)
"""A node of 0.3.0 has no note about this fault."""

RELEASED_WORDING = {
    # These two begin with a column's name, which could resemble any other opening.
    "merged-values": r"(.*): values that the schema does not list were merged",
    "discarded-values": r"(.*): unlisted, unreadable or out-of-range values",
    "repeated-persons": r"Warning: a person identifier repeats",
    "uncounted-changes": r"At \d+ of \d+ sites, changed values",
    "uncounted-merges": r"The level 'other' of ",
    "sites-without-rows": r"Only \d+ of the task's \d+ sites",
    "specification": r"Analysed as: ",
    "not-clustered": r"At (\d+) of \1 sites the dataset names no person column",
    "partly-clustered": r"At \d+ of \d+ sites the dataset names no person column",
    "repeated-events": r"Persons have several rows",
    "few-clusters": r"With fewer than \d+ persons",
    "few-events": r"With fewer than \d+ events per term",
    "uninformative-sites": r"\d+ of \d+ sites do not affect the estimates",
    "estimated-weights": r"The standard errors treat the propensity weights as known",
    "no-site-variance": r"The sites differ no more than chance",
    "model-based-hazards-test": r"The test of proportional hazards is model-based",
    "imputation-assumptions": r"Imputation assumes",
    "few-imputations": r"Up to \d+ % of the information is missing",
    "imputation-convergence": r"Warning: over \d+ % of the rows lack",
    "version-1-curves": r"Warning: the survival curves are from version 1",
    "curve-gaps": r"No survival curve for|Survival is not reported|Survival curves end early",
    "withheld-groups": r"Withheld groups of (.*?): ",
    "approximate-quartiles": r"Medians and quartiles are interpolated .*? for (.*)\.",
    "omitted-sites": r"\d+ of \d+ sites have no estimates of their own",
    "omitted-subgroup": r"The subgroups of (.*?) leave out ",
    "metrics-per-row": r"The rows belong to ",
    "averaged-auc": r"The AUC is the mean one-versus-rest",
    "noise": r"Differentially private",
    "count-within-noise": r"The number of persons is within the noise",
    "clipped-values": r"About \S+ values of (.*) lie outside ",
    "clipped-errors": r"Errors are clipped",
    "clipped-log-loss": r"The log loss of a row is capped",
}
"""The openings of all cautions, and of the remarks that figures show. The first match decides."""


def classify(text: str, found: Findings) -> Note:
    """The typed form of one of the findings' `notes`. Any text without a pattern gets the code "other"."""
    for code, pattern in RELEASED_WORDING.items():
        if match := re.match(pattern, text, re.DOTALL):
            if code == "specification" and _lacks_person_column(found):  # 0.4.0 names the requested errors
                text = text.replace("standard errors clustered by person", "robust standard errors")
            return note(code, text, _subjects(code, match, found))
    is_warning = text.startswith("Warning: ")
    return Note(code="other", severity="caution" if is_warning else "remark", text=text, tables=[], subjects=[])


def _lacks_person_column(found: Findings) -> bool:
    return any(re.match(RELEASED_WORDING["partly-clustered"], text) for text in found["notes"])


def _subjects(code: str, match: re.Match[str], found: Findings) -> list[str]:
    if code == "curve-gaps":
        columns = (curve["column"] or "" for curve in found["curves"])
        return [name for name in columns if (f" {name} = " if name else " for all rows") in match.string]
    if code == "approximate-quartiles":
        return [one["name"] for one in found["variables"] if f", {one['name']}, " in f", {match[1]}, "]
    return [] if code == "not-clustered" else list(match.groups())
