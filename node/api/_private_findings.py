"""The findings in an answer that only the node's owner may see."""

from collections.abc import Mapping
from typing import Any

PRIVATE_TOPIC = "owner only"
"""The label of a `private_finding_texts` line."""


def private_finding_texts(answer: Mapping[str, Any]) -> list[str]:
    """Each private finding and then its remedy, but of a site and kind only the latest."""
    latest = {(one["site"], one["kind"]): one for one in answer.get("findings", ()) if one["is_private"]}
    texts = ((one["text"], f"Remedy: {one['remedy']}." * bool(one["remedy"])) for one in latest.values())
    return [text for pair in texts for text in pair if text]


def without_private_findings(answer: Any) -> Any:
    """Any method's answer, for others than the owner."""
    if isinstance(answer, dict) and "private_cautions" in answer:
        public = {key: value for key, value in answer.items() if key != "private_cautions"}
        answer = public | {"cautions": [one for one in answer["cautions"] if one not in answer["private_cautions"]]}
    if not isinstance(answer, dict) or "findings" not in answer:
        return answer
    return {**answer, "findings": [one for one in answer["findings"] if not one.get("is_private")]}
