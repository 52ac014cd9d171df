"""The finding that tells a site's operator that the site is one of those that an analysis' note counts."""

from collections.abc import Sequence

from bflnode.node.formatting import listed

from ._site_findings import SiteFinding

CONTRADICTS = "contradicts-analysis"


def contradiction_finding(site: str, number: int, analyses: Sequence[str]) -> SiteFinding:
    """`number` is the round in which the site tested the pooled models of these analyses."""
    return SiteFinding(
        kind=CONTRADICTS,
        site=site,
        round=number,
        summary="contradicts the other sites",
        evidence=f"this site's outcome is reversed, or unrelated to the predictions of {listed(analyses)}",
        consequence="the result includes this site, and says how many sites contradict the model, but not which",
        remedy="check that the export's outcome has the agreed coding and belongs to its rows. If it is wrong, tell "
        "the requester, and import the corrected table with `bflnode data add NAME FILE --force`. If it is right, a "
        "larger site may be the wrong one",
        is_private=True,
    )
