"""A built-in model as a site applies it. Predictions, evaluations and the journal all use this.

Only models that were trained by gradient steps import torch.
"""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.samples import Inputs, LabelledData
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.fl.scoring.comparison import Outputs
from bflnode.fl.scoring.decision_rule import ModelFunction
from bflnode.fl.sums.class_means.blend import blended
from bflnode.fl.sums.gam.local import tuned_gam
from bflnode.fl.sums.newton.local import fine_tuned
from bflnode.fl.sums.table_outputs import OUTPUTS
from bflnode.fl.sums.trees.local import with_site_intercept
from bflnode.fl.tensors.weights import parse, serialize

if TYPE_CHECKING:
    from bflnode.fl.models.networks import Classifier
    from bflnode.fl.train.prior import WithPrior

_ADAPTERS = {TREES: with_site_intercept, GAM: tuned_gam}
"""The architectures that have their own way of personalising."""


@dataclass(frozen=True, slots=True)
class SiteModel:
    """A task's kind of model, and its way of personalising.

    Attributes:
        network: the architecture.
        is_newton: fitted by Newton's method, and personalised by `sums.newton.local.fine_tuned`.
        is_fitted: otherwise, whether `own_model` personalises it instead of the label prior.
        is_blended: a head from class means, personalised by `sums.class_means.blend`; this overrides the other two.
        rates: the class rates for weights that assume equal ones. They apply only without training data.
        smooths_rates: whether the label prior is smoothed, so that classes which the training data lacks stay possible.
    """

    network: Architecture
    is_newton: bool
    is_fitted: bool
    is_blended: bool = False
    rates: ClassRates | None = None
    smooths_rates: bool = False

    @property
    def personalises_weights(self) -> bool:
        """Whether the personalised model is only other weights of the same architecture, and needs no torch."""
        return self.is_newton or self.is_blended or self.network.name in _ADAPTERS

    def personalised(self, weights: bytes, train: LabelledData) -> bytes:
        """The canonical weights of the personalised model. A label prior becomes part of the head's bias."""
        if not self.personalises_weights:
            from bflnode.fl.models.inference import repeatable_torch
            from bflnode.fl.train.prior import folded_tensors

            with repeatable_torch(threads=1):
                return serialize(folded_tensors(self.module(weights, train)))
        adapt = _ADAPTERS.get(self.network.name, blended if self.is_blended else fine_tuned)
        return serialize(adapt(parse(weights, self.network.table), train))

    @property
    def is_fine_tuned(self) -> bool:
        """Whether personalising changes the weights, instead of only adding the label prior."""
        return self.personalises_weights or self.is_fitted

    def with_rates(self, weights: bytes) -> bytes:
        """Canonical weights with any `rates` in the head's bias."""
        if self.rates is None:
            return weights
        tensors = parse(weights, self.network.table)
        offsets = self.rates.logit_offsets(ClassRates.equal(self.network.classes))
        return serialize(tensors | {"decision.bias": tensors["decision.bias"] + offsets})

    def applied(self, weights: bytes, train: LabelledData | None = None) -> tuple[bytes, ModelFunction]:
        """`function`, and the weights that identify it: those after any fine-tuning, and before any class rates."""
        if train is None or not self.is_fine_tuned:
            return weights, self.function(weights, train)
        tuned = self.personalised(weights, train)
        return tuned, self.function(tuned) if self.personalises_weights else self.function(weights, train)

    def function(self, weights: bytes, train: LabelledData | None = None) -> ModelFunction:
        """The model with these canonical weights, personalised if training data is given."""
        if self.personalises_weights:
            chosen = self.with_rates(weights) if train is None else self.personalised(weights, train)
            return partial(OUTPUTS[self.network.name], parse(chosen, self.network.table))
        from bflnode.fl.models.inference import logits, repeatable_torch

        with repeatable_torch(threads=1):
            module = self.module(weights, train)

        def apply(inputs: Inputs) -> Outputs:
            with repeatable_torch(threads=1):
                return logits(module, inputs)

        return apply

    def module(self, weights: bytes, train: LabelledData | None = None) -> "Classifier | WithPrior":
        """The same model as a torch module, which can be exported."""
        from bflnode.fl.train.local import predicting

        if train is None:
            weights = self.with_rates(weights)
        elif self.personalises_weights:
            weights, train = self.personalised(weights, train), None
        return predicting(self.network, weights, train, is_fitted=self.is_fitted, smooths_rates=self.smooths_rates)
