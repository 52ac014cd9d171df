"""The response of the method `analysis`. Its statistical part is declared in `fl.analyses.results`."""

from bflnode.fl.analyses.results import Findings


class AnalysisInfo(Findings):
    """An analysis after its last successful round.

    `status` may also be "unavailable": this node does not have the schema or the solver state yet.
    """

    task: str
    task_name: str
    round: int
    state: str
    """Content id of the solver state; empty before the first round."""
    model: str | None
    """Content id of the model that `evaluate` measured."""
    cohort: list[str]
