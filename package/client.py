"""Asking nodes and experiments from a program.

    from bflnode.client import column, connect

    with connect("http://127.0.0.1:26657") as node:  # or its home, also while the node is stopped
        measured, paid = node.journal(), node.payouts()
    plot(column(measured, "number"), column(measured, "post_accuracy"))

Answers are plain JSON with types: lists of them are what `pandas.DataFrame` takes. What belongs here: the names that
programs import. Questions are `node.rpc.questions`', keys and units of answers are in `node.rpc.answers`.
"""

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from bflnode.node.api.chain_types import Account as Account
from bflnode.node.api.chain_types import Block as Block
from bflnode.node.api.chain_types import Status as Status
from bflnode.node.api.errors import QuestionError as QuestionError
from bflnode.node.api.learning_types import Clusters as Clusters
from bflnode.node.api.learning_types import JournalEntry as JournalEntry
from bflnode.node.api.learning_types import Measured as Measured
from bflnode.node.api.learning_types import Rewards as Rewards
from bflnode.node.api.learning_types import Round as Round
from bflnode.node.api.learning_types import RoundLine as RoundLine
from bflnode.node.api.learning_types import RoundPayout as RoundPayout
from bflnode.node.api.learning_types import SettledRound as SettledRound
from bflnode.node.api.learning_types import Task as Task
from bflnode.node.experiments.run_reader import RunReader as RunReader
from bflnode.node.experiments.run_reader import read_runs as read_runs
from bflnode.node.queries.reader import Reader as Reader
from bflnode.node.queries.reader import connect as connect

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray


class Learned(Protocol):
    """What a node and a run of an experiment both tell, so that one program draws either."""

    def journal(self) -> Sequence[Measured]:
        """What was measured in each learning round."""

    def payouts(self) -> Sequence[RoundPayout]:
        """What each account got for each learning round."""


def column(rows: Sequence[Mapping[str, Any]], name: str) -> "NDArray[np.float64]":
    """The numbers under a key of some answers; NaN where there is none."""
    import numpy as np

    return np.array([math.nan if row[name] is None else row[name] for row in rows], dtype=np.float64)
