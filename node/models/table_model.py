"""Reads a stored model of a table together with its schema."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.model_file import ModelDescription, ModelFileError
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import Tensors, parse

from .model_files import checked_model, complete_description, content_id, read_model_file, task_model_of


def read_table_model(found: Mapping[str, Any]) -> tuple[Tensors, Schema]:
    """The tensors and the schema for a local node's answer to `model`, whose file is on this disk.

    Raises:
        InspectionError: the schema has not arrived.
        OSError, ValueError: a file cannot be read.
    """
    schema = Schema.from_bytes(complete_description(found, ()).schema.encode())
    weights = Path(found["path"]).read_bytes()
    if content_id(weights) != found["id"]:
        raise ValueError(
            f"its file is damaged, and `bflnode model eval --task {found['task_number']}` fetches it again"
        )
    return parse(weights, task_model_of(found).table), schema


def read_exported_table_model(path: Path, kinds: Sequence[str]) -> tuple[Tensors, Schema, ModelDescription]:
    """The contents of an exported file with one of these architectures. Nothing imports torch, or runs a file's code.

    Raises:
        OSError, ValueError: the file cannot be used; the message of a `ModelFileError` follows the file's name.
    """
    weights, description = checked_model(read_model_file(path))
    if description is None:
        raise ModelFileError("has only weights: `bflnode model export` writes a file for --model")
    if (kind := description.architecture.partition("/")[0]) not in kinds or not description.schema:
        raise ModelFileError(f"is a {kind} model: give the exported file of a {' or '.join(kinds)} model of a table")
    schema = Schema.from_bytes(description.schema.encode())
    return parse(weights, architecture(description.architecture).table), schema, description
