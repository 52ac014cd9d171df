"""Public API for querying nodes and experiment results.

    from bflnode.client import column, connect

    with connect("net/node0") as node:  # a home, running or stopped; or a URL with `token_file`
        measured, paid = node.journal(), node.payouts()
    plot(column(measured, "number"), column(measured, "post_accuracy"))

Responses are typed dictionaries of JSON values, so `pandas.DataFrame` accepts a list of them. See
docs/reference/python-api.md.
"""

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from bflnode.node.api.chain_types import Account, Block, Status
from bflnode.node.api.errors import QuestionError, UnreachableError
from bflnode.node.api.learning_types import (
    Clusters,
    JournalEntry,
    Measured,
    Rewards,
    Round,
    RoundLine,
    RoundPayout,
    SettledRound,
    Task,
)
from bflnode.node.api.named_metrics import STAGES, stage_metrics
from bflnode.node.api.statement import Statement
from bflnode.node.experiments.run_reader import RunReader, read_runs
from bflnode.node.queries.reader import Reader, connect

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

__all__ = [
    "Account",
    "Block",
    "Clusters",
    "JournalEntry",
    "Learned",
    "Measured",
    "QuestionError",
    "Reader",
    "Rewards",
    "Round",
    "RoundLine",
    "RoundPayout",
    "RunReader",
    "SettledRound",
    "Statement",
    "Status",
    "Task",
    "UnreachableError",
    "column",
    "connect",
    "metric",
    "read_runs",
]


class Learned(Protocol):
    """The interface shared by a node and an experiment run, so that one program can read both."""

    def journal(self) -> Sequence[Measured]:
        """The metrics of each learning round."""

    def payouts(self) -> Sequence[RoundPayout]:
        """Each account's payout for each learning round."""


def column(rows: Sequence[Mapping[str, Any]], name: str) -> "NDArray[np.float64]":
    """Collect one key of each row into an array, with NaN for None."""
    import numpy as np

    return np.array([math.nan if row[name] is None else row[name] for row in rows], dtype=np.float64)


def metric(rows: Sequence[Mapping[str, Any]], name: str, stage: str = "post") -> "NDArray[np.float64]":
    """Collect a named test metric, such as `accuracy` or `dice`, from a journal; NaN where it was not measured.

    Args:
        rows: journal entries.
        name: the metric's name.
        stage: `received` (before local training), `post` (after it) or `control` (the local-only baseline).

    Raises:
        ValueError: the stage is unknown.
    """
    if stage not in STAGES:
        raise ValueError(f"there is no stage {stage!r}: use one of {', '.join(STAGES)}")
    return column([{name: stage_metrics(row, stage).get(name)} for row in rows], name)
