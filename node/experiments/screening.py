"""Records in `experiment.json` the kinds of screening that each run had, because the report runs no method's code."""

from typing import TYPE_CHECKING

from bflnode.consensus.rounds.screening.label_check import takes_label_reports
from bflnode.consensus.state.tables import current_round

from .chain import VirtualChain
from .file import RunPlan
from .store import ExperimentFolder

if TYPE_CHECKING:
    from bflnode.fl.methods.method import Method

SCREENING_KINDS = {"updates": "the ledger's screening", "labels": "the label check", "own": "its own screening"}
"""The recorded names, and their descriptions."""


def recorded_screening(folder: ExperimentFolder) -> dict[str, list[str]]:
    """The keys of `SCREENING_KINDS` by run name. Runs of version 0.10.0 have no entry."""
    return dict(folder.metadata().get("screening", {}))


class ScreeningRecord:
    """The entry of one run."""

    def __init__(self, folder: ExperimentFolder, plan: RunPlan) -> None:
        self._folder = folder
        self._name = plan.name
        self._last: set[str] | None = None

    def add_round(self, number: int, chain: VirtualChain | None, method: "Method") -> None:
        """Add the screening of a round that is about to be played. Round 1 replaces the entry of a removed run."""
        if (active := _active_screening(chain, method)) != self._last:
            runs = recorded_screening(self._folder)
            earlier = runs.get(self._name, []) if number > 1 else []
            self._folder.save_metadata(screening=runs | {self._name: sorted(active.union(earlier))})
            self._last = active


def _active_screening(chain: VirtualChain | None, method: "Method") -> set[str]:
    from bflnode.fl.methods.mechanism import Mechanism

    if chain is None:
        return {"own"} if isinstance(method, Mechanism) and type(method).screen is not Mechanism.screen else set()
    found = {"updates": chain.is_screening, "labels": takes_label_reports(current_round(chain.tree))}
    return {kind for kind, is_active in found.items() if is_active}
