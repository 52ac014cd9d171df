"""Retired names of `bflnode.node.commands.training.tasks`."""

WHOLE = 10_000
"""Basis points of a reward, as in a task's terms."""
