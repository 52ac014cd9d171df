"""Reads which items of `on_chain` a proof holds, so that its owner knows before passing it on.

A proof carries whole records, and so more than it proves. The proof that an account does not exist even carries the
two neighbouring entries of the state, which may belong to any task.
"""

from collections.abc import Iterator
from dataclasses import fields
from inspect import get_annotations

from bflnode.consensus.chain.genesis import MAX_GENESIS_BYTES, Genesis
from bflnode.consensus.chain.task import Task
from bflnode.consensus.chain.transaction import Transaction
from bflnode.consensus.codec.records import Record
from bflnode.consensus.lightclient.proof_file import (
    AnalysisClaim,
    ArchivedClaim,
    BalanceClaim,
    Body,
    ModelClaim,
    ResultClaim,
    TransactionClaim,
    decode_proof,
    read_claim,
    read_record,
)
from bflnode.consensus.state import archive, tables, task_tables
from bflnode.consensus.state.state_proof import EntryProof
from bflnode.consensus.state.tree import Table
from bflnode.node.api.learning_types import Disclosure

from .on_chain import ANALYSIS_RESULT, ITEMS, Item, disclosure

TABLES: tuple[Table[Record], ...] = tuple(
    one for module in (tables, task_tables, archive) for one in vars(module).values() if isinstance(one, Table)
)
"""The tables of the state, apart from those of membership, which have no information about a site's data."""


def proof_contents(data: bytes) -> Disclosure:
    """The information about sites in a valid proof file."""
    body = decode_proof(data)
    claim = read_claim(body)
    records = list(records_within(claim))
    held = items_in(records)
    task = None if isinstance(claim, BalanceClaim) else next((one for one in records if isinstance(one, Task)), None)
    if task is not None:  # its terms tell placeholders from real values
        held = [item for item in held if item.is_kept(task) or item is ANALYSIS_RESULT]
    genesis = _genesis(body)
    found = disclosure(held, task, genesis)
    if genesis is not None and any(past.clients for past in genesis.past_tasks):
        text = "each site's participation and sample count in tasks of the chain that this one continues"
        found["items"].append({"name": "past-tasks", "text": text})
    return found


def items_in(records: list[Record]) -> list[Item]:
    """The items of which these records have a field set, be it with a placeholder."""
    used = {
        (owner, name) for record in records for owner, name in declared_fields(type(record)) if getattr(record, name)
    }
    return [item for item in (*ITEMS, ANALYSIS_RESULT) if used & fields_of(item)]


def fields_of(item: Item) -> set[tuple[str, str]]:
    """An item's fields, each with the name of its record."""
    return {(owner, name) for owner, names in item.fields.items() for name in names.split()}


def declared_fields(kind: type[Record]) -> tuple[tuple[str, str], ...]:
    """A record's fields, each with the name of the class that declares it."""
    owners = {name: base.__name__ for base in kind.__mro__ for name in get_annotations(base)}
    return tuple((owners[field.name], field.name) for field in fields(kind))  # type: ignore[arg-type]  # a dataclass


def records_within(value: object) -> Iterator[Record]:
    """A record and all records in it, including those that a proof holds as bytes."""
    if isinstance(value, tuple):
        for part in value:
            yield from records_within(part)
    elif isinstance(value, Record):
        yield value
        yield from records_within(_embedded(value))
        yield from records_within(tuple(getattr(value, name) for _, name in declared_fields(type(value))))


def _embedded(record: Record) -> Record | None:
    if isinstance(record, TransactionClaim):
        return read_record(Transaction, record.transaction)
    if isinstance(record, ArchivedClaim):
        return read_record((ModelClaim, ResultClaim, AnalysisClaim)[record.kind], record.claim)
    if isinstance(record, EntryProof):
        table = next((table for table in TABLES if record.key.startswith(table.prefix)), None)
        return None if table is None else read_record(table.record_type, record.value)
    return None


def _genesis(body: Body) -> Genesis | None:
    """None if the proof starts from a later block."""
    return Genesis.from_bytes(body.chain.genesis, max_bytes=MAX_GENESIS_BYTES) if body.chain.genesis else None
