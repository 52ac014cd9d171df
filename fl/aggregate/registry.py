"""The aggregation strategies and aggregation functions of tasks, by name. Imports neither NumPy nor torch.

Choices, validation, help texts, workers and experiments read these tables instead of comparing names. The numbers on
the chain, the edition flags and each strategy's defaults are in `consensus.chain.specification`. The default strategy
is `consensus.chain.genesis.DEFAULT_RULE`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType


@dataclass(frozen=True, slots=True, kw_only=True)
class Strategy:
    """An aggregation strategy: the way in which clients' models become cluster models and a global model.

    Attributes:
        description: for help texts, after the name and a colon.
        technique: a noun phrase for messages, as in "... because {technique} needs each site's update".
        algorithm: `module:Class` in `fl.aggregate`; `strategies.ClusterAveraging` or a subclass.
        method: `module:Class` in `fl.methods`, which simulates the strategy in experiments under the same name.
        method_settings: the task settings that the method takes.
        mixes_global_model: every cluster model contains the global model, with at least the weight `shared`.
        needs_base_models: the outputs depend on the models that clients trained from, even at server step 1.
        needs_class_rows: the algorithm reads each client's classes and the rows of a built-in classifier head, so it
            cannot aggregate a recipe's model.
        has_prior: clients train and predict with logit adjustment by their label prior.
    """

    description: str
    technique: str
    algorithm: str
    method: str
    method_settings: frozenset[str]
    mixes_global_model: bool = False
    needs_base_models: bool = False
    needs_class_rows: bool = False
    has_prior: bool = False


STRATEGIES: Mapping[str, Strategy] = MappingProxyType(
    {
        "prior-rows": Strategy(
            description="a model per group of sites, and each classifier row averaged over the clients that have its "
            "class",
            technique="averaging by class",
            algorithm="prior_rows:PriorRowsAveraging",
            method="prior_rows:PriorRows",
            method_settings=frozenset({"clusters", "server_step", "momentum", "shared"}),
            mixes_global_model=True,
            needs_base_models=True,
            needs_class_rows=True,
            has_prior=True,
        ),
        "paa": Strategy(
            description="FedAvg within each cluster, as in the BFLN paper",
            technique="clustering",
            algorithm="strategies:ClusterAveraging",
            method="paa:Paa",
            method_settings=frozenset({"clusters", "momentum"}),
        ),
    }
)
"""A name is the member of the consensus enum `StrategyId` in lower case, with dashes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregationFunction:
    """A function that makes one model of several, which every strategy can use. `robust.RobustRule` computes it.

    Attributes:
        settings: the task settings that affect it.
        needs_base_models: it works on updates, so it needs the models that clients trained from.
    """

    settings: tuple[str, ...] = ()
    needs_base_models: bool = False


COMBINATIONS: Mapping[str, AggregationFunction] = MappingProxyType(
    {
        "mean": AggregationFunction(),
        "median": AggregationFunction(),
        "trimmed-mean": AggregationFunction(settings=("hostile",)),
        "krum": AggregationFunction(settings=("hostile",)),
        "multi-krum": AggregationFunction(settings=("hostile",)),
        "norm-clipping": AggregationFunction(settings=("clip",), needs_base_models=True),
    }
)
"""A name is the member of the consensus enum `AggregationFunctionId` in lower case, with dashes."""


@dataclass(frozen=True, slots=True)
class ServerOptimiser:
    """A server optimiser with its hyperparameters; `server_optimiser` has the update rules."""

    name: str
    eta: float
    beta1: float
    beta2: float
    tau: float

    @property
    def is_adaptive(self) -> bool:
        """Whether it divides by the root of a second moment."""
        return self.name != "momentum"

    @property
    def settings(self) -> tuple[str, ...]:
        """The hyperparameters that its update rule has."""
        if not self.is_adaptive:
            return ("eta", "beta1")
        return ("eta", "beta1", "tau") if self.name == "adagrad" else ("eta", "beta1", "beta2", "tau")

    def __str__(self) -> str:
        return f"server optimiser {self.name} ({', '.join(f'{key} {getattr(self, key):g}' for key in self.settings)})"


SERVER_OPTIMISERS: Mapping[str, ServerOptimiser] = MappingProxyType(
    {
        one.name: one
        for one in (
            ServerOptimiser("momentum", eta=1.0, beta1=0.9, beta2=0.0, tau=1e-3),
            # One eta for the three: the best of 0.01, 0.03 and 0.1 on digits and Fashion-MNIST with label skew.
            ServerOptimiser("adam", eta=0.03, beta1=0.9, beta2=0.99, tau=1e-3),
            ServerOptimiser("yogi", eta=0.03, beta1=0.9, beta2=0.99, tau=1e-3),
            ServerOptimiser("adagrad", eta=0.03, beta1=0.0, beta2=0.0, tau=1e-3),
        )
    }
)
"""With their defaults. A name is the member of the consensus enum `Optimiser` in lower case."""

STRATEGY_HELP = " ".join(f"{name}: {strategy.description}." for name, strategy in STRATEGIES.items())
"""One sentence for each strategy."""


def combinations_with(setting: str) -> tuple[str, ...]:
    """The aggregation functions that a task setting affects."""
    return tuple(name for name, function in COMBINATIONS.items() if setting in function.settings)
