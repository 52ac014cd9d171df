"""Checks a notebook's own `train` before its task is paid for, by one round in the recipe's process."""

import re
from collections.abc import Collection
from pathlib import Path

from bflnode.consensus.codec.blob import manifest_of
from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.check_steps import check_device
from bflnode.fl.recipes.declaration import logged_warnings
from bflnode.fl.recipes.learner import recipe_learner
from bflnode.fl.recipes.own_loop import LoopTrial, try_loop
from bflnode.fl.recipes.source_text import source_text
from bflnode.fl.tensors.weights import parse
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.recipe_task import RecipeSite
from bflnode.node.tasks.task_file import TaskSettings

from .errors import SettingsError, recipe_cause
from .task import Report

_CONTRACT = (
    "Each round calls train(model, data, config) with the received model and the site's samples; `config` has epochs, "
    "batch_size, learning_rate, device and round"
)

_UNCHANGED = (
    "`train` did not change the model that it was given: make the optimiser inside `train`, from model.parameters(). "
    "If your loop uses global variables, assign them there, after `global model, optimizer, loader`"
)

_EVALUATE = 'give evaluate=FUNCTION of (model, data, config), which returns a dict such as {"loss": 0.3}'


def check_loop(home: Home, draft: Draft, site: RecipeSite, given: Collection[str], report: Report) -> None:
    """Raise `SettingsError` unless the drafted recipe trains its model, and uses each setting that the caller gave.

    Args:
        home: the requester's, whose sandbox applies.
        draft: a task whose recipe has its own `train`.
        site: has the samples that the gate allows this code to read.
        given: the keys of `[training]` that the caller chose.
        report: receives warnings.
    """
    assert draft.settings is not None, "a draft keeps its settings"
    if (trial := _try(home, draft, site, report)) is not None:
        require_usable(trial, draft.settings, given, report)
        return
    report("Warning: `train` was not tried, because it has no samples here: name a dataset that it may read in `data`.")
    source = source_text("recipe.py", Path(draft.settings.recipe, "recipe.py").read_bytes())
    _require_used(given, re.findall(r"\.(\w+)", source))


def require_usable(trial: LoopTrial, settings: TaskSettings, given: Collection[str], report: Report) -> None:
    """The part of `check_loop` that judges a trial's result."""
    if not trial.has_changed:
        raise SettingsError(_UNCHANGED)
    _require_used(given, trial.used_fields)
    metrics = trial.metrics or {}
    for setting, metric in (("select", settings.select), ("validation", "loss" * bool(settings.validation))):
        if metric and metric not in metrics:
            raise SettingsError(f"`{setting}` needs the test metric {metric}, which is not reported: {_EVALUATE}")
    if not metrics:
        report(f"Warning: the sites will have no test scores, and serve their personalised models: {_EVALUATE}.")
    elif metrics.keys().isdisjoint({"loss", "accuracy"}):
        report("Warning: `evaluate` returns neither `loss` nor `accuracy`, by which each site would choose its model.")


def _require_used(given: Collection[str], used: Collection[str]) -> None:
    if unused := sorted(set(given).difference(used)):
        raise SettingsError(
            f"`{unused[0]}` would be ignored, because `train` does not read config.{unused[0]}: use it there, or leave "
            "the argument out"
        )


def _try(home: Home, draft: Draft, site: RecipeSite, report: Report) -> LoopTrial | None:
    spec, settings = draft.model.manifest.recipe, draft.settings
    assert spec is not None and settings is not None, "the task has a recipe"  # noqa: PT018
    if spec.loop is None:
        raise SettingsError(
            "`train` needs one torch.nn.Module: build several networks as nn.ModuleDict({NAME: NETWORK, ...})"
        )
    if site.data is None:
        return None
    report("Trying one round of `train` before the task is published; this can take minutes.")
    initial = next(one for one in draft.files if manifest_of([one]).id == draft.body.specification.initial_model)
    with (
        RecipeStore(home).trial(Path(settings.recipe), readable=site.readable) as installation,
        check_device(installation) as device,
    ):
        config = RecipeConfig(**settings.training.model_dump(), rounds=settings.rounds, device=device)
        drafted = logged_warnings(installation)  # the draft has these among its own warnings
        try:
            trial = try_loop(recipe_learner(installation, spec), parse(initial, spec.table), site.data, config)
        except RecipeError as error:
            file = Path(settings.recipe, "recipe.py")
            lines = re.findall(r'recipe\.py", line (\d+)', error.output)
            place = f"{file}, line {lines[-1]}" if lines else file
            raise SettingsError(f"a trial round of {place} failed: {recipe_cause(error)}\n{_CONTRACT}.") from None
        warnings = [one for one in logged_warnings(installation) if one not in drafted]
        reseedings = [one for one in warnings if "secret seed" in one]  # a script's `set_seed` causes three
        for warning in (one for one in warnings if one not in reseedings[:-1]):
            report(f"Warning: {warning}.")
    return trial
