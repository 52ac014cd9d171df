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
