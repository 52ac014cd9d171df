"""The fields that `rpc.public_queries` opens in each RPC method, so that none becomes public by accident.

After adding a field to an answer, either withhold it in `PublicMethods` and name it in `OWNER_ONLY`, or list it in
`public_fields.txt`: `python -m tests.node.rpc.test_public_fields` rewrites that file.
"""

from inspect import isfunction
from pathlib import Path
from typing import get_args, get_type_hints, is_typeddict

from bflnode.node.api.methods import NodeApi
from bflnode.node.rpc.public import PUBLIC_METHODS

LISTED = Path(__file__).with_name("public_fields.txt")

OWNER_ONLY = {("Model", "site"), ("Result", "site"), ("Health", "duties"), ("Status", "accuracy")}
OWNER_ONLY |= {("Status", key) for key in ("privacy", "separate_budgets", "pending_tasks", "earlier_key_epsilon")}
OWNER_ONLY |= {("RunningRound", "own"), ("SettledRound", "own")}
OWNER_ONLY |= {("Model", "private_cautions"), ("Result", "private_cautions")}

ANSWERS = {
    name: get_type_hints(method)["return"]
    for name, method in vars(NodeApi).items()
    if isfunction(method) and name in PUBLIC_METHODS
}


def records_in(kind):
    return [kind] if is_typeddict(kind) else [record for part in get_args(kind) for record in records_in(part)]


def public_fields():
    """A line for each method with the records of its answer, and a line for each record with its fields."""

    def label(record):
        return f"{record.__module__.rpartition('.')[2].removesuffix('_types')}.{record.__name__}"

    def named(name, kind):
        waiting.extend(records := records_in(kind))
        return f"{name}({'|'.join(map(label, records))})" if records else name

    waiting, records = [], {}
    methods = sorted(named(name, kind) for name, kind in ANSWERS.items())
    while waiting:
        if (record := waiting.pop()) not in records:
            fields = sorted(get_type_hints(record).items())
            public = (named(name, kind) for name, kind in fields if (record.__name__, name) not in OWNER_ONLY)
            records[record] = f"{label(record)}: {' '.join(public)}"
    return [*methods, "", *sorted(records.values())]


def withheld_values(value, kind):
    """The `OWNER_ONLY` fields that have a value in an answer of this type."""
    if isinstance(value, list | tuple):
        return {found for one in value for found in withheld_values(one, kind)}
    found = set()
    for record in records_in(kind) if isinstance(value, dict) else ():
        for name, inner in get_type_hints(record).items():
            if value.get(name):
                found |= ({(record.__name__, name)} & OWNER_ONLY) | withheld_values(value[name], inner)
    return found


def test_the_public_fields_of_every_method_are_the_listed_ones():
    assert public_fields() == LISTED.read_text().splitlines()


if __name__ == "__main__":
    LISTED.write_text("\n".join(public_fields()) + "\n")
