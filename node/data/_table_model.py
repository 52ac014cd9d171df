"""Reads a stored model of a table together with its schema."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors, parse

from .model_files import complete_description, task_model_of


def read_table_model(found: Mapping[str, Any]) -> tuple[Tensors, Schema]:
    """The tensors and the schema for a local node's answer to `model`, whose file is on this disk.

    Raises:
        InspectionError: the schema has not arrived.
        OSError, ValueError: a file cannot be read.
    """
    schema = Schema.from_bytes(complete_description(found, ()).schema.encode())
    return parse(Path(found["path"]).read_bytes(), task_model_of(found).table), schema
