"""The two statements in a model's file: whether it has differential privacy, and whether its task was unfinished."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from bflnode.fl.data.class_rates import POOLED, SITE
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.api.site_model_types import LOCAL_ONLY


def with_status(
    description: ModelDescription, found: Mapping[str, Any], *, is_personal: bool = False
) -> ModelDescription:
    """The description with `privacy_text` and `unfinished_text`."""
    privacy = privacy_text(found, is_personal=is_personal)
    return replace(description, differential_privacy=privacy, unfinished=unfinished_text(found))


def privacy_text(found: Mapping[str, Any], *, is_personal: bool = False) -> str:
    """Whether the weights have differential privacy: "yes" or "no", and the details in brackets.

    Args:
        found: a node's answer to `model`, with `applied` if a site has adapted the model.
        is_personal: whether the weights were fitted to the site's data.
    """
    applied = found.get("applied") or {}
    if not found["is_private"]:
        return "no (the task trained without it)"
    if is_personal or applied.get("kind") == LOCAL_ONLY:
        return "no (fitted to one site's data without noise)"
    if applied.get("class_rates") in (SITE, POOLED):
        return "no (it has the data's exact class rates; `--class-rates equal` omits them)"
    if found.get("is_initial"):
        return "no (these are the task's initial weights)"
    epsilon = f"epsilon {found['epsilon']:g}"
    return f"yes ({epsilon} for this task's training; not for a schema, column mapping or initial weights)"


def unfinished_text(found: Mapping[str, Any]) -> str:
    """Such as "round 2 of 8" for a model of a running or cancelled task; otherwise empty."""
    if found["is_finished"]:
        return ""
    number = (found.get("applied") or {}).get("round") or found["round"]
    return f"round {number} of {found['planned_rounds']}" if number < found["planned_rounds"] else ""


def unfinished_warning(rounds: str) -> str:
    """The warning for a result of `unfinished_text`."""
    return f"This model is unfinished: it is from {rounds}. For the final model, export from a finished task."
