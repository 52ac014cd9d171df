"""Completes the description of a global model that a home hands to its owner. `GET /model` must not use this."""

from dataclasses import replace

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.api.learning_types import Model
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.models.model_files import own_module
from bflnode.node.models.site_additions import SITE_SCALING, file_record
from bflnode.node.models.site_inputs import site_inputs

from .local_models import dataset_file, fixed_dataset


def global_description(home: Home, found: Model, description: ModelDescription) -> ModelDescription:
    """Say where the model's inputs need more than the task's manifest, but add nothing of this site."""
    manifest = description._manifest
    record = file_record(manifest, site_inputs(home, found["task"], manifest.inputs), is_personal=False)
    return replace(description, input_record=record, scaling=SITE_SCALING if _is_of_table(home, found) else "")


def _is_of_table(home: Home, found: Model) -> bool:
    """Whether an own model trains here on a table that bflnode has scaled."""
    if (module := own_module(found)) is None or module.loads_data or not (name := fixed_dataset(home, found)):
        return False
    try:
        return any(summary(dataset_file(home, name)).schema)
    except DatasetError:
        return False
