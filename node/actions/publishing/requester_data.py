"""Loads the requester's datasets that fit a draft task, for the forecasts of a dry run."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from bflnode.fl.data.samples import DatasetError, Shard, load_shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import Derivation, derivation
from bflnode.fl.tables.views.rows import view_of
from bflnode.node.config.home import Home
from bflnode.node.ingest.datasets import summary
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.publish import Draft


@dataclass(frozen=True, slots=True)
class RequesterData:
    """A dataset that fits a draft. For a registered table, `rows` is the view that `derived` makes of `stored`."""

    name: str
    stored: Shard
    rows: Shard
    derived: Derivation | None = None


def fitting_data(home: Home, order: Draft, preferred: str = "") -> Iterator[RequesterData]:
    """The datasets with rows for a draft on tables; first the `preferred` one, or the one with the task's name.

    A view is derived in memory, as the schema may not be stored yet.
    """
    store = DatasetStore.of(home)
    for name in sorted(store.names(), key=lambda name: name != (preferred or order.body.specification.name)):
        with suppress(DatasetError):
            known = summary(path := store.path(name))
            if known.is_table:
                derived = derivation(Schema.from_bytes(known.dictionary), Schema.from_bytes(order.schema))
                table = load_shard(path)
                own = RequesterData(name, table, view_of(table, derived), derived)
            elif known.misfit(order.body.specification, order.body.terms):
                continue
            else:
                shard = load_shard(path, exact=not profile_of(order.body).has_model)
                own = RequesterData(name, shard, shard)
            if len(own.rows.train):
                yield own
