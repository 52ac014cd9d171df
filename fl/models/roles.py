"""The tensors of a model that aggregation and clustering treat specially."""

from collections.abc import Iterable
from dataclasses import dataclass

from bflnode.fl.tensors.arithmetic import statistics_among

DECISION = "decision."
"""The prefix of the tensors of a built-in network's classifier head, which have a row for each class."""


@dataclass(frozen=True, slots=True)
class TensorRoles:
    """Names of tensors by role.

    Attributes:
        class_rows: have one row per class; `prior-rows` combines each row over the clients that hold its class.
        statistics: are measured instead of learned, so they take no server step and are not compared.
    """

    class_rows: frozenset[str] = frozenset()
    statistics: frozenset[str] = frozenset()


def roles_by_name(names: Iterable[str]) -> TensorRoles:
    """The roles in a built-in network, which follow from the names of its tensors."""
    listed = list(names)
    return TensorRoles(frozenset(name for name in listed if name.startswith(DECISION)), statistics_among(listed))
