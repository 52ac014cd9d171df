"""FedProx: a client's training is held near the model it received."""

from dataclasses import dataclass

from bflnode.fl.models.networks import get_tensors
from bflnode.fl.train.fitting import Fit, Work
from bflnode.fl.train.objectives import ProximalObjective

from .method import NOTHING, ClientContext, Method, MethodError, Update


@dataclass(frozen=True, kw_only=True)
class FedProx(Method):
    """FedProx (Li et al. 2020, eq. 2): each client minimises `F_k(w) + mu/2 |w - w_received|^2`.

    Attributes:
        mu: of the proximal term; 0.01 is one of the paper's values.
    """

    name = "fedprox"
    source = "Li et al. 2020, Federated Optimization in Heterogeneous Networks, eq. 2"
    mu: float = 0.01

    def __post_init__(self) -> None:
        if not self.mu >= 0:
            raise MethodError(f"mu is {self.mu}: give 0 or more")

    def work(self, local: ClientContext) -> Work[Update]:
        """Minimise the proximal objective."""
        classifier = local.classifier()
        objective = ProximalObjective(local.classifier(), self.mu)
        losses = yield Fit(classifier, local.shard.train, local.config, objective)
        return Update(sent=get_tensors(classifier), kept=NOTHING, model=classifier, loss=losses[-1])
