"""A task's kind in JSON: the keys that name it, and its consequences for front ends."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypedDict

from .learning_types import Consequences

if TYPE_CHECKING:
    from bflnode.consensus.chain.terms import Terms
    from bflnode.node.task_profile import TaskLike, TaskProfile


class AnalysisKey(TypedDict):
    """The key that rounds and participations have."""

    is_analysis: bool


class KindKeys(AnalysisKey):
    """The keys that tasks have."""

    secure_aggregation: bool


def consequences(profile: "TaskProfile") -> Consequences:
    """The part of a profile that answers about tasks and models carry."""
    return {
        "has_model": profile.has_model,
        "publishes_count": profile.publishes_count,
        "defines_inputs": profile.defines_inputs,
        "needs_code_approval": profile.needs_code_approval,
        "trains_locally": profile.trains_locally,
        "scores_after_round": profile.scores_after_round,
    }


def analysis_key(terms: "Terms | None") -> AnalysisKey:
    """Whether a task with these terms is an analysis."""
    from bflnode.consensus.chain.terms import is_analysis

    return {"is_analysis": is_analysis(terms)}


def kind_keys(terms: "Terms | None") -> KindKeys:
    """Whether a task with these terms is an analysis, and whether it masks its sums."""
    from bflnode.consensus.chain.terms import is_masked

    return {**analysis_key(terms), "secure_aggregation": is_masked(terms)}


def report_keys(task: "TaskLike") -> dict[str, Any]:
    """The keys of a testnet report that describe its task's kind."""
    from bflnode.node.task_profile import defines_inputs, profile_of

    profile, is_recipe = profile_of(task), not defines_inputs(task.specification.architecture)
    return {"method": profile.method, **analysis_key(task.terms), "is_recipe": is_recipe, **consequences(profile)}


def derive_consequences(answer: Mapping[str, Any]) -> Consequences:
    """The consequences for a stored testnet report that lacks them. Without `method`, it has gradient steps."""
    from bflnode.node.task_profile import defines_inputs

    method = answer.get("method", "gradient")
    has_recipe = answer.get("is_recipe") or not defines_inputs(answer.get("architecture", ""))
    return {
        "has_model": method in ("gradient", "newton"),
        "publishes_count": method in ("gradient", "newton"),
        "defines_inputs": not has_recipe,
        "needs_code_approval": bool(has_recipe),
        "trains_locally": method == "gradient",
        "scores_after_round": method == "newton",
    }
