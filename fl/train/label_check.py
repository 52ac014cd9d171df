"""The forward pass of the label check, for nodes, own models and experiments. Importing this imports torch."""

from collections.abc import Collection

import numpy as np

from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import finite, forward_in_batches, repeatable_torch
from bflnode.fl.models.networks import load_classifier
from bflnode.fl.scoring.label_check import LabelCheck, checked_samples, rank_classes
from bflnode.fl.tensors.weights import Tensors

from .fitting import TrainingConfig
from .local import choose_device
from .own_site import OwnSite, Response


def check_labels(
    network: Architecture, joint: Tensors, data: LabelledData, known: Collection[int], config: TrainingConfig
) -> LabelCheck:
    """Score a site's training data with the other sites' joint model, on the classes that are `known` to them."""
    chosen = checked_samples(data.labels, frozenset(known))
    if not len(chosen):
        return LabelCheck()
    module = load_classifier(network, joint).to(choose_device(config.device))
    with repeatable_torch(config.threads):
        logits = finite(forward_in_batches(module, module, data.inputs, chosen))
    return rank_classes(logits, data.labels[chosen])


def check_own_labels(site: OwnSite, tensors: Tensors, *, known: list[int]) -> Response:
    """`check_labels` in the process that trains a recipe's model, whose data and frozen weights it shares."""
    data = site.data("train")  # which completes `site.network`
    found = check_labels(site.network, tensors, data, known, site.config)
    return {"auc": found.auc}, {"confused": np.array(found.confused, np.int64)} if found.confused else {}
