"""Public API for custom federated learning methods; see docs/reference/python-api.md.

Subclass `Method`, `Mechanism` or `Attack` in an experiment's rule file. A package can also register a method in the
entry point group `bflnode.methods`. Importing this module imports torch.
"""

from bflnode.fl.methods.bfln import Bfln
from bflnode.fl.methods.mechanism import Mechanism
from bflnode.fl.methods.method import (
    AggregationInput,
    AggregationResult,
    ClientContext,
    ClientUpdate,
    FedAvg,
    Method,
    MethodError,
    Update,
    by_cluster,
    merged,
    same_for_all,
)
from bflnode.fl.methods.wang import Wang
from bflnode.fl.models.networks import get_tensors
from bflnode.fl.simulation.attacks import Attack, AttackInput
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.fitting import TrainingConfig, TrainingError, Work
from bflnode.fl.train.site_round import learn, learning

__all__ = [
    "AggregationInput",
    "AggregationResult",
    "Attack",
    "AttackInput",
    "Bfln",
    "ClientContext",
    "ClientUpdate",
    "FedAvg",
    "Mechanism",
    "Method",
    "MethodError",
    "Tensors",
    "TrainingConfig",
    "TrainingError",
    "Update",
    "Wang",
    "Work",
    "by_cluster",
    "get_tensors",
    "learn",
    "learning",
    "merged",
    "same_for_all",
]
