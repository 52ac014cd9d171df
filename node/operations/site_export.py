"""Exports one of a site's models, for `model get`, `load_model` and notebooks."""

from dataclasses import replace
from pathlib import Path

from bflnode.node.api.learning_types import Model
from bflnode.node.api.site_model_types import BEST_MODEL, GLOBAL, LOCAL_ONLY
from bflnode.node.config.home import Home
from bflnode.node.data.model_files import complete_description, content_id, own_module, with_description
from bflnode.node.data.model_identity import origin_text
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import open_reader

from .errors import OperationError
from .local_models import chosen_kind, current_model, global_model, local_model, stored_path
from .own_predictor import open_predictor
from .waiting import Notify, ignore


def site_model_file(home: Home, task: str, which: str, notify: Notify) -> bytes:
    """The described file of a model exactly as the site predicts with it, so with the site's class rates."""
    with open_reader(home) as reader:
        found = current_model(reader, task=task)
    for caution in found.get("cautions", ()):
        notify(caution)
    if not found["defines_inputs"] and own_module(found) is None:
        return recipe_file(home, found, which, notify)[1]
    description = complete_description(found, (*DatasetStore.of(home).sets.files(), home.test_set))
    content = with_description(Path(stored_path(found)).read_bytes(), description)
    with open_predictor(home, found, None, None, notify, which=which) as predictor:
        if warning := predictor.absent_classes_warning(f'which="{GLOBAL}"'):
            notify(warning)
        return predictor.personalised_file(content)


def exported_kind(found: Model, which: str) -> str:
    """The kind of model that `which` writes to a file. The local-only model must be asked for by name."""
    kind = chosen_kind(found, which, ignore)
    if which == BEST_MODEL and kind == LOCAL_ONLY:
        raise OperationError(
            "this site's best model is the local-only one, which was trained on its data alone and has no privacy "
            f"noise: to export it, give --which {LOCAL_ONLY}"
        )
    return kind


def recipe_file(home: Home, found: Model, which: str, notify: Notify) -> tuple[Model, bytes]:
    """A model of a recipe with its own training loop, which has no personalisation, and its described file."""
    kind = chosen_kind(found, which, notify)
    if kind == LOCAL_ONLY:
        stored, weights = local_model(home, found)
        found = {**found, "applied": {"kind": kind, "id": stored.id, "round": stored.round, "class_rates": None}}
    else:
        found = global_model(home, found, notify) if kind == GLOBAL else found
        weights = Path(stored_path(found)).read_bytes()
    description = replace(complete_description(found, ()), id=content_id(weights), origin=origin_text(found))
    return found, with_description(weights, description)
