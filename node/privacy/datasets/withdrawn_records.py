"""Keeps keyed hashes of withdrawn people's records, and finds these records in an import with other identifiers."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from bflnode.fl.data.samples import Shard
from bflnode.fl.linkage.record_hashes import Columns, hashed_columns, identifying_records, row_hashes, sample_hashes
from bflnode.fl.linkage.table_matching import MIN_DISTINCT, Tokens, trace_shard, trace_table
from bflnode.fl.tables.schemas.persons import hash_identifiers
from bflnode.fl.tables.values.table import Table

from .withdrawal_list import Records, WithdrawalList

Keyed = Callable[[Tokens], Tokens]
"""Applies the home's data key to hashes."""


def with_records(listed: WithdrawalList, keyed: Keyed, shard: Shard, keys: Sequence[int]) -> WithdrawalList:
    """The list with the identifying records that its people have in a dataset; `keys` are its rows' person keys."""
    trace = trace_shard(shard)
    columns = hashed_columns(trace)
    hashes = row_hashes(trace, columns) if columns else sample_hashes(shard)
    if hashes is None or (columns and len(set(keys)) < MIN_DISTINCT):
        return listed
    persons, by_owner = identifying_records(keyed(hashes), keys), defaultdict(list)
    for record, owner in zip(persons, listed.owners(list(persons.values()), shard.unit), strict=True):
        by_owner[owner].append(record)
    people = list(listed.people)
    for index, person in enumerate(people):
        records = Records(columns, tuple(by_owner[index]))
        if records.hashes and records not in person.records:
            people[index] = replace(person, records=(*person.records, records))
    return replace(listed, people=tuple(people))


def recognised_people(
    listed: WithdrawalList, keyed: Keyed, shard: Shard, keys: Sequence[int], source: Table | None
) -> dict[int, int]:
    """For each person key of an import that has a withdrawn person's record, that person's index in the list."""
    found = record_owners(listed, keyed, shard, keys, source)
    return {key: found[key] for key in keys if key in found}


def record_owners(
    listed: WithdrawalList, keyed: Keyed, shard: Shard, keys: Sequence[int], source: Table | None
) -> dict[int, int]:
    """As `recognised_people`, but also for the rows of `source` that `shard` lacks, or has under other keys."""
    wanted: dict[Columns, dict[int, int]] = defaultdict(dict)
    for index, person in enumerate(listed.people):
        for records in person.records:
            wanted[records.columns] |= dict.fromkeys(records.hashes, index)

    def searched(columns: Columns) -> Iterator[tuple[Tokens | None, Sequence[int]]]:
        yield row_hashes(trace_shard(shard), columns) if columns else sample_hashes(shard), keys
        if columns and source is not None and source.has(shard.unit):  # it may have columns that are not stored
            yield row_hashes(trace_table(source), columns), keyed(hash_identifiers(source.column(shard.unit))).tolist()

    found: dict[int, int] = {}
    for columns, owners in wanted.items():
        for hashes, row_keys in searched(columns):
            persons = {} if hashes is None else identifying_records(keyed(hashes), row_keys)
            found |= {persons[record]: index for record, index in owners.items() if record in persons}
    return found
