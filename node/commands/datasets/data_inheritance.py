"""The steps of `data add` that give a dataset the restrictions of others with the same people, and their messages."""

import sys
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from bflnode.fl.data.samples import Shard
    from bflnode.fl.dp.people import People
    from bflnode.node.data.ingest import Source
    from bflnode.node.privacy.context import Context
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.node.privacy.gate import Gate
    from bflnode.node.privacy.owner.inheritance import Relatives


def source_people(relatives: "Relatives", name: str, source: "Source") -> "People":
    """The evidence in a source before it is encoded: its place, and all columns of its table or labels table."""
    from bflnode.fl.dp.people import People
    from bflnode.node.data.datasets import TABLE
    from bflnode.node.privacy.datasets.people import source_table

    kind, path = source.data or ("", None)
    if not relatives.others(name):
        return People(path=path)
    table = source_table(path, source.table.answers) if kind == TABLE else source_table(source.labels.table, None)
    return People(table=table, path=path)


def with_inherited_unit(
    relatives: "Relatives", name: str, source: "Source", people: "People"
) -> "tuple[Source, dict[str, list[str]]]":
    """A source that has no privacy unit, with that of a dataset whose identifiers it has; and that inheritance."""
    has_unit = source.table.unit or source.labels.unit or (people.table and people.table.unit)
    if has_unit or (found := relatives.unit_for(name, people)) is None:
        return source, {}
    other, unit = found
    if source.labels.table is not None:
        return replace(source, labels=replace(source.labels, unit=unit)), {other: ["unit"]}
    return replace(source, table=replace(source.table, unit=unit)), {other: ["unit"]}


def has_terminal() -> bool:
    """Whether somebody can answer a question."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def ask_same_people(other: str) -> bool:
    """Ask the owner where the node cannot tell."""
    question = f"Is anybody in this data also in dataset {other}? It then inherits that dataset's restrictions"
    return click.confirm(question, default=True, err=True)


def pinned_table(store: "DatasetStore", context: "Context", name: str) -> "Shard | None":
    """Before a replacement: the registered table of that name, if any task pins its data."""
    from bflnode.fl.data.samples import DatasetError, load_shard
    from bflnode.node.data.datasets import summary

    with suppress(DatasetError):
        if any(task.profile.pins_data for task in context.tasks) and summary(store.path(name)).is_table:
            return load_shard(store.path(name))
    return None


def exact_sums_warnings(gate: "Gate", context: "Context", name: str, before: "Shard | None" = None) -> list[str]:
    """After a replacement: the tasks that have exact sums of the earlier content, which show any change.

    `before` is the `pinned_table`. If only its offered columns have changed, no finished task is affected.
    """
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.tables.views.content import has_same_rows
    from bflnode.node.privacy.datasets.store import version_of
    from bflnode.node.privacy.datasets.table_content import with_view_digest
    from bflnode.node.state.privacy_ledger import Event

    version, warnings = version_of(gate.store.path(name)), []
    now = None if before is None else pinned_table(gate.store, context, name)
    is_unchanged = before is not None and now is not None and has_same_rows(before, now)
    for task in context.tasks:
        uses = [one for one in gate.ledger.entries(task.key) if one.event in (Event.REGISTRATION, Event.MODEL)]
        if not task.profile.pins_data or all(one.dataset != name or one.version in ("", version) for one in uses):
            continue
        text = f"task {task.specification.name!r} ({task.key[:12]}) has sums without noise of the earlier data"
        if task.is_open:
            with suppress(DatasetError):
                entry = with_view_digest(gate.store, task, gate.store.describe(Event.MODEL, name))
                if all(map(entry.has_data_of, uses)):
                    continue
            warnings.append(
                f"{text}, and their difference from new sums would expose the changed rows. This node sends it no "
                f"more: run `bflnode task leave {task.key[:12]}`"
            )
        elif not is_unchanged:
            warnings.append(f"{text}: a later task without noise can expose the changed rows by the difference")
    return warnings
