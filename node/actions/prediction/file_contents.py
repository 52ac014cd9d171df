"""Completes the description of a global model that a home hands to its owner. Nobody else may get it."""

from dataclasses import replace

from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.shared_mapping import omission_warning, shared_mapping
from bflnode.node.actions.waiting import ignore
from bflnode.node.api.learning_types import Model, Task
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.models.model_files import own_module
from bflnode.node.models.site_additions import SITE_SCALING, file_record
from bflnode.node.models.site_inputs import site_inputs
from bflnode.node.support.wait_notices import Notify

from .local_models import dataset_file, fixed_dataset, own_data


def global_description(
    home: Home, found: Model, description: ModelDescription, notify: Notify = ignore, *, task: Task | None = None
) -> ModelDescription:
    """Add how this site reads the model's inputs, such as its column mapping without rare cells.

    Args:
        home: the site's.
        found: the model.
        description: what the task records.
        notify: receives the warning about omitted cells.
        task: as for `own_data`.
    """
    manifest = description._manifest
    record = file_record(manifest, site_inputs(home, found["task"], manifest.inputs), is_personal=False)
    description = replace(description, input_record=record, scaling=SITE_SCALING if _is_of_table(home, found) else "")
    encoder = manifest.preprocessing.encoder
    if not description.schema and (encoder is None or encoder.modality != "text"):
        return description
    try:
        dataset = load_shard(own_data(home, found, task), exact=False)
    except DatasetError:  # a home without data has no mapping
        return description
    if not description.schema:
        return replace(description, text_column=dataset.text_column)
    return with_mapping(description, dataset, notify) if dataset.schema else description


def with_mapping(description: ModelDescription, table: Shard, notify: Notify) -> ModelDescription:
    """Add a table's `shared_mapping`, and its schema if the task has none."""
    schema = description.schema or table.schema.decode()
    mapping, rare = shared_mapping(table, Schema.from_bytes(schema.encode()))
    if rare:
        notify(omission_warning(rare))
    return replace(description, schema=schema, column_mapping=mapping)


def _is_of_table(home: Home, found: Model) -> bool:
    """Whether an own model trains here on a table that bflnode has scaled."""
    if (module := own_module(found)) is None or module.loads_data or not (name := fixed_dataset(home, found)):
        return False
    try:
        return any(summary(dataset_file(home, name)).schema)
    except DatasetError:
        return False
