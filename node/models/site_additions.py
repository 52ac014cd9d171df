"""The parts of a model file that come from one site: its input record, its table's schema and its local tensors.

Only a personalised or local-only file gets them. A global model's file learns at most that it lacks them.
"""

from dataclasses import replace
from typing import Any

from bflnode.fl.data._input_record import ARRAYS, IMPORTED, PREPARED, InputRecord
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.data.samples import Shard
from bflnode.fl.models.model_file import ModelDescription
from bflnode.fl.recipes.runner.local_tensors import LOCAL_FILE
from bflnode.fl.tables.mapping_file import prediction_mapping
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.task_profile import defines_inputs

from .site_inputs import SiteInputs

SITE_SCALING = "the inputs are a table's features, scaled by each site's own schema, which this file does not contain"

_UNRECORDED = InputRecord(kind=PREPARED, reason="the task does not record how its samples were prepared")


def file_record(manifest: TaskManifest, records: SiteInputs, *, is_personal: bool) -> InputRecord | None:
    """The record that replaces the manifest's in a site's file; None to keep that."""
    record, local = records.local if is_personal else records.shared, records.local
    if record is None and local is not None and not (manifest.module or manifest.loop):
        # Without a record, a built-in model would take image files and bytes.
        are_pixels = local.kind == IMPORTED or (local.kind, local.dtype) == (ARRAYS, "uint8")
        has_bytes = local.has_byte_levels or local.dtype == "uint8"
        return None if are_pixels else replace(_UNRECORDED, has_byte_levels=has_bytes)
    return None if record == manifest.inputs else record


def with_table(description: ModelDescription, table: Shard | None, *, is_personal: bool) -> ModelDescription:
    """The description for a model that this site has trained on `table`; unchanged without one."""
    is_own = not defines_inputs(description.architecture)
    if table is None or not (is_own or description.schema):
        return description
    if not is_personal:
        return replace(description, scaling=SITE_SCALING if is_own else "")
    schema = description.schema or table.schema.decode()
    mapping = prediction_mapping(table.answers, Schema.from_bytes(schema.encode()))
    site_schema = "" if description.schema else schema
    return replace(description, site_schema=site_schema, site_mapping=mapping, column_mapping="", scaling="")


def site_notices(description: ModelDescription) -> list[str]:
    """The warnings for a written file about the site's parts that it has or lacks."""
    mapping = "The file contains this site's column mapping, which may quote single persons' cells."
    shared = (
        "The file contains this site's column mapping, and reads tables with this site's names, units and codes. For "
        "other sites, `bflnode task result --no-mapping` writes the global model without it."
    )
    scaling = (
        "Each site scales this model's table by its own schema, so the global model's file takes no table: predict "
        "with `bflnode model predict` in a site's home, or write a site's own model."
    )
    notices = {mapping: description.site_mapping, shared: description.column_mapping, scaling: description.scaling}
    return [text for text, applies in notices.items() if applies]


def table_about(schema: Schema) -> dict[str, Any]:
    """The metadata on the inputs of an exported program that takes a table's values."""
    return {
        "input": "float32 (rows, columns): numbers, zero-based category indices, NaN for missing values",
        "columns": schema.to_document()["columns"],
        "column_names": [column.name for column in schema.columns],  # JSON parsers may reorder an object's keys
    }


def has_local_tensors(home: Home, architecture_id: str, task: str) -> bool:
    """Whether a recipe's own loop keeps tensors at this site in a task, which is given by its hexadecimal id."""
    return any((RecipeStore(home).place(architecture_id) / "state").glob(f"{task[:32]}-*/{LOCAL_FILE}"))
