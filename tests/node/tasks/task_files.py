"""Reads a task file for tests."""

from pathlib import Path

from bflnode.node.config.toml_file import parse_toml, read_bytes
from bflnode.node.tasks.schema_file import with_schema_content
from bflnode.node.tasks.task_file import TaskFile


def read_order(path: Path) -> TaskFile:
    """Read a task file.

    Raises:
        TomlFileError: it can't be read, or something in it is unknown, missing or out of range.
    """
    return parse_toml(TaskFile, with_schema_content(read_bytes(path, "task"), path), path)
