"""The forward pass of the label check, for nodes, own models and experiments. Importing this imports torch."""

import sys
from collections.abc import Collection
from math import isfinite
from typing import Any

import numpy as np
import torch
from torch import nn

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import finite, forward_in_batches, repeatable_torch
from bflnode.fl.models.networks import Classifier, load_classifier
from bflnode.fl.models.own_network import OwnClassifier
from bflnode.fl.scoring.label_check import MAX_SAMPLES, LabelCheck, checked_samples
from bflnode.fl.scoring.label_significance import judge_labels
from bflnode.fl.tensors.weights import Tensors

from .fitting import TrainingConfig
from .local import choose_device
from .own_site import OwnSite, Response, own_loss_pass


def check_labels(
    network: Architecture,
    joint: Tensors,
    data: LabelledData,
    known: Collection[int],
    config: TrainingConfig,
) -> LabelCheck:
    """Score a site's training data with the other sites' joint model, on the classes that are `known` to them."""
    chosen = checked_samples(data.labels, frozenset(known))
    if not len(chosen):
        return LabelCheck()
    module, labels = load_classifier(network, joint).to(choose_device(config.device)), data.labels[chosen]
    with repeatable_torch(config.threads):
        logits = finite(forward_in_batches(module, module, data.inputs, chosen))
        embedding = _BoundedEmbedding(module)
        return judge_labels(logits, labels, lambda: finite(forward_in_batches(module, embedding, data.inputs, chosen)))


def training_loss(network: Architecture, tensors: Tensors, data: LabelledData, config: TrainingConfig) -> float:
    """A model's loss on up to about `MAX_SAMPLES` of a site's training samples, to compare it with other models.

    That is the cross-entropy given the site's class rates, or the user's own loss. An own loss that is not finite
    becomes the largest float.
    """
    module = load_classifier(network, tensors).to(choose_device(config.device))
    if isinstance(module, OwnClassifier) and module.own_objective is not None:
        with repeatable_torch(config.threads):
            loss = own_loss_pass(module, data, None, max_samples=MAX_SAMPLES).loss
        return loss if isfinite(loss) else sys.float_info.max
    count = min(len(data), MAX_SAMPLES)
    chosen = np.arange(count) * len(data) // count
    with repeatable_torch(config.threads):
        logits = finite(forward_in_batches(module, module, data.inputs, chosen)).astype(np.float64)
    logits += np.log(np.bincount(data.labels, minlength=logits.shape[1]) + 0.5)
    return float(np.mean(np.logaddexp.reduce(logits, axis=1) - logits[np.arange(count), data.labels[chosen]]))


class _BoundedEmbedding(nn.Module):
    """At most `MAX_SAMPLES` evenly spaced values of the embedding, which in a linear model is the whole input."""

    def __init__(self, module: Classifier) -> None:
        super().__init__()
        self.representation = module.representation

    def forward(self, inputs: Any) -> torch.Tensor:
        values: torch.Tensor = self.representation(inputs).flatten(1)
        return values[:, :: -(-values.shape[1] // MAX_SAMPLES)]


def own_training_loss(site: OwnSite, tensors: Tensors) -> Response:
    """`training_loss` in the process that trains a recipe's model."""
    data = site.data("train")  # which completes `site.network`
    return {"loss": training_loss(site.network, tensors, data, site.config)}, {}


def check_own_labels(site: OwnSite, tensors: Tensors, *, known: list[int]) -> Response:
    """`check_labels` in the process that trains a recipe's model, whose data and frozen weights it shares."""
    data = site.data("train")  # which completes `site.network`
    found = check_labels(site.network, tensors, data, known, site.config)
    arrays = {"confused": np.array(found.confused, np.int64)} if found.confused else {}
    return {"auc": found.auc, "is_shuffled": found.is_shuffled}, arrays
