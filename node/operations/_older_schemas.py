"""Keeps the hint `rare` off chains before edition 12, whose nodes may refuse its key.

A dataset with a target serves only tasks whose schema has the same hash, so imports omit the hint as publishing does.
"""

from contextlib import suppress
from dataclasses import replace

from bflnode.consensus.chain.edition import Rules, rules_of
from bflnode.fl.data.samples import Shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.api.errors import UnreachableError
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import open_reader
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.storage.errors import StorageError

_OMITTED = (
    "the schema's hint `rare` is left out, since nodes of a chain before edition 12 may not read it. If a file has "
    "this schema, delete `rare` there: its datasets then also match the tasks that you publish after an upgrade"
)


def settings_for_chain(settings: TaskSettings, rules: Rules) -> tuple[TaskSettings, list[str]]:
    """The settings with a schema that all nodes of the chain can read, and any warning."""
    schema = settings.columns
    if rules.handles_bad_exports or schema is None or (plain := schema.without_rare()) == schema:
        return settings, []
    warnings = [] if schema.is_dictionary else [f"Warning: {_OMITTED}."]  # tables match a task by their columns
    return settings.model_copy(update={"columns": plain}), warnings


def dataset_for_chain(home: Home, dataset: Shard) -> tuple[Shard, list[str]]:
    """The dataset with the schema that a task on the home's chain would publish, and any warning."""
    if not dataset.schema or dataset.is_table:
        return dataset, []
    plain = Schema.from_bytes(dataset.schema).without_rare().to_bytes()
    if plain == dataset.schema or _rules(home).handles_bad_exports:
        return dataset, []
    return replace(dataset, schema=plain), [_OMITTED]


def _rules(home: Home) -> Rules:
    """An import must work even if the chain cannot be read; `open_datasets` reports that."""
    if home.chain.exists():
        with suppress(UnreachableError, StorageError), open_reader(home) as reader:
            return rules_of(reader.edition()["edition"])
    return rules_of(home.load_genesis().edition)
