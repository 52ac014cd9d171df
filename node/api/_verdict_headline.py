"""The first words of a verdict, which the dashboard sets apart from its evidence."""

from .site_model_types import Verdict


def verdict_headline(found: Verdict, site: str = "This site") -> str:
    """Such as `No clear difference`, or `This site does better alone after round 3`."""
    headline = {
        "better": "Federated learning is better",
        "worse": f"{site} does better alone",
        "cannot tell": "Cannot tell which is better" if found["obstacle"] else "No clear difference",
    }[found["outcome"]]
    return ("No verdict" if found["obstacle"] == "repeated rows" else headline) + round_text(found)


def round_text(found: Verdict) -> str:
    """Names the round of a verdict that is not final; otherwise empty."""
    return "" if found.get("is_final") or found["round"] is None else f" after round {found['round']}"
