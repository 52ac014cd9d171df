"""Finds the learning round that has a model hash, a commitment or an aggregation's id. The chain has no such index."""

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import islice
from typing import Any, TypeAlias

from bflnode.node.api.learning_types import TaskLine
from bflnode.node.api.methods import NodeApi

SEARCHED_ROUNDS = 100
"""The latest rounds that one search reads, at a few milliseconds each."""

_HASH_PREFIX = re.compile(r"(?:0x)?([0-9a-f]{8,64})")
"""A shorter prefix could match by chance."""

Ask: TypeAlias = Callable[[Callable[[NodeApi], Any]], Awaitable[Any]]
"""Gives the node's answer to a question, or None if it has none."""


async def round_with_hash(ask: Ask, tasks: Sequence[TaskLine], wanted: str) -> str | None:
    """The path of the latest round whose page shows a hash with this prefix; None if there is none."""
    if (prefix := _HASH_PREFIX.fullmatch(wanted.lower())) is None:
        return None
    for task, number in islice(_latest_rounds(tasks), SEARCHED_ROUNDS):
        if any(one.startswith(prefix[1]) for one in await _hashes(ask, task, number)):
            return f"/rounds/{number}?task={task}"
    return None


def _latest_rounds(tasks: Sequence[TaskLine]) -> Iterator[tuple[str, int]]:
    for task in sorted(tasks, key=lambda task: -task["number"]):
        yield from ((task["id"], number) for number in range(task["round"], 0, -1))


async def _hashes(ask: Ask, task: str, number: int) -> list[str]:
    if (found := await ask(lambda node: node.round(number, task))) is None:
        return []
    view = found["view"]
    hashes = [view["aggregate"], *(client[key] for client in view["clients"] for key in ("model", "commitment"))]
    if view["aggregate"] and (clusters := await ask(lambda node: node.clusters(number, task))):
        hashes += [cluster["output"] for cluster in clusters["clusters"]]
    return list(filter(None, hashes))
