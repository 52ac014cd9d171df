"""Marks the results of version 2 that a known fault can affect. It reads only findings, and is light to import."""

from collections.abc import Iterator

from .notes import Note, note
from .results import Findings

_REPEAT = "Publish the analysis again on a chain of edition 6."


def version_2_notes(found: Findings) -> Iterator[Note]:
    """The cautions for one finished analysis; none for another version."""
    if found.get("version") != 2 or found["status"] != "finished":
        return
    if "imputation" in found and found["imputation"]["missing"]:
        yield note(
            "version-2-imputation",
            "Warning: version 2 of the analysis did not test its imputations for convergence. If most rows of some "
            f"group lack a value, the estimates can be biased by many standard errors. {_REPEAT}",
        )
    options = found.get("options")
    if options and options["propensity"]:
        yield note(
            "version-2-weights",
            "Warning: version 2 of the analysis did not check covariate balance. If a site has only one treatment, "
            f"and site_effects differs between this model and {options['propensity']}, the estimate is confounded. "
            + _REPEAT,
        )
    if options and (options["propensity"] or options["weights"]) and options["errors"] != "model":
        text = "Warning: with these weights, the test of proportional hazards is invalid. Do not report it."
        yield from [note("version-2-hazards-test", text)] if found["hazards_tests"] else ()
    groups = found["table_one"]["groups"] if "table_one" in found else []
    cells = [*found["variables"], *(one for group in groups for one in group["variables"])]
    if names := list(dict.fromkeys(one["name"] for one in cells if not one.get("has_exact_quartiles", True))):
        yield note(
            "version-2-quartiles",
            f"Warning: in version 2 of the analysis, the medians and quartiles of {', '.join(names)} can be wrong by a "
            f"factor of two or more if many values are tied, or span orders of magnitude. {_REPEAT}",
            names,
        )
