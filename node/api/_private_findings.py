"""The findings in an answer that only the node's owner may see."""

from collections.abc import Mapping
from typing import Any

PRIVATE_TOPIC = "owner only"
"""The label of a `private_finding_texts` line."""


def private_finding_texts(answer: Mapping[str, Any]) -> list[str]:
    """Each private finding with its remedy, but of a site and kind only the latest."""
    latest = {(one["site"], one["kind"]): one for one in answer.get("findings", ()) if one["is_private"]}
    return [one["text"] + f" Remedy: {one['remedy']}." * bool(one["remedy"]) for one in latest.values()]


def without_private_findings(answer: Any) -> Any:
    """Any method's answer, for others than the owner."""
    if not isinstance(answer, dict) or "findings" not in answer:
        return answer
    return {**answer, "findings": [one for one in answer["findings"] if not one.get("is_private")]}
