"""Calls of a recipe with its own `train` whose model is a torch module: its trial, and its final test."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.scoring.site_scores import Assessment
from bflnode.fl.tensors.weights import Tensors

from .calls import Request, call
from .installation import RecipeConfig
from .learner import MAX_SAMPLES, RecipeLearner, defined_metrics
from .runner.channel import Arrays
from .state import baseline_state

LOOP_CHECK = "bflnode.fl.train.loop_check"
"""Runs in the recipe's process. It is not imported here, because the node may have no torch."""


@dataclass(frozen=True, slots=True)
class LoopTrial:
    """The result of one trial round.

    Attributes:
        has_changed: whether training changed an exchanged tensor.
        used_fields: the fields of `config` that `train` or `evaluate` read.
        metrics: of `evaluate`; None if the recipe has none.
    """

    has_changed: bool
    used_fields: frozenset[str]
    metrics: Metrics | None


def try_loop(learner: RecipeLearner, tensors: Tensors, data: Path, config: RecipeConfig) -> LoopTrial | None:
    """Train and evaluate on a few samples; None if `load_data` cannot read the dataset. Raises `RecipeError`."""

    def parse(response: dict[str, Any], _: Arrays) -> LoopTrial | None:
        if "training" not in response:
            return None
        defined_metrics({"metrics": response["training"]})
        metrics = defined_metrics(response) if "metrics" in response else None
        return LoopTrial(response["has_changed"] is True, frozenset(response["used_fields"]), metrics)

    request = Request("train", data, config, tensors, function=f"{LOOP_CHECK}:try_round")
    return call(learner.installation, request, parse)


def with_baseline_state(learner: RecipeLearner) -> RecipeLearner:
    """The learner with the state folder of the local-only baseline, which has its own local tensors."""
    return replace(learner, installation=replace(learner.installation, state=baseline_state(learner.installation)))


def assess_loop(
    learner: RecipeLearner, tensors: Tensors, data: Path, config: RecipeConfig, *, is_compared: bool
) -> Assessment:
    """The metrics of the recipe's `evaluate`; raises `RecipeError`.

    The test split is never divided, since only the recipe knows what a part of it would mean. So there are no losses
    per sample. If a model `is_compared` with others, a recipe without `evaluate` gives no metrics instead of an error.
    """

    def parse(response: dict[str, Any], _: Arrays) -> Assessment:
        metrics, samples = defined_metrics(response), response.get("samples")
        return Assessment(metrics, samples if isinstance(samples, int) and 0 < samples <= MAX_SAMPLES else 0)

    return call(learner.installation, Request("evaluate", data, config, tensors, is_optional=is_compared), parse)
