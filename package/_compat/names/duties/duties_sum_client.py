"""The released module `bflnode.node.duties.sum_client`."""

from typing import TypeVar

from bflnode.node.duties.client import ClientWork

Result = TypeVar("Result")

SumClientWork = ClientWork
