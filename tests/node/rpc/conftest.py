"""Answers over RPC are checked against their types, like those of the queries."""

from tests.node.queries.conftest import held_to_types as held_to_types
