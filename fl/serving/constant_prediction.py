"""Compares a model that has its own loss with a constant prediction. Importing this imports torch."""

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.class_rates import ClassRates
from bflnode.fl.data.samples import LabelledData
from bflnode.fl.models.batches import Tree
from bflnode.fl.models.inference import finite
from bflnode.fl.models.own_hooks import USER_ERRORS
from bflnode.fl.models.own_network import OwnClassifier
from bflnode.fl.models.own_scores import ClassScores
from bflnode.fl.scoring.served_model_choice import is_uninformative
from bflnode.fl.scoring.verdict import MIN_UNITS, NEGLIGIBLE
from bflnode.fl.train.own_data import evaluation_batches
from bflnode.fl.train.own_site import own_loss_pass


class _Constant(nn.Module):
    """Stands in for the model, with the same output for every batch of one sample."""

    def __init__(self, output: torch.Tensor) -> None:
        super().__init__()
        self.output = nn.Parameter(output, requires_grad=False)

    def forward(self, _: Tree) -> torch.Tensor:
        return self.output.clone()


def is_no_better_than_constant(
    module: OwnClassifier, test: LabelledData, scores: ClassScores | None, losses: NDArray[Any]
) -> bool:
    """Whether the test set's class rates, or its mean target, predict as well as the model; False if that is unknown.

    Args:
        module: in evaluation mode.
        test: the test samples.
        scores: the model's class scores, if it is a classifier.
        losses: the model's loss on each test sample; empty if single samples have none.
    """
    if len(test) < MIN_UNITS:
        return False
    if scores is not None:
        if (scored := own_loss_pass(module, test, scores).scored) is None:
            return False
        logits, labels = scored
        rates = ClassRates.of_counts(np.bincount(labels, minlength=scores.classes).tolist())
        return is_uninformative(finite(logits), labels, np.log(rates.values).tolist())
    if module.hooks.loss is None or module.hooks.form.is_whole or not len(losses):
        return False
    try:
        constant_loss = _constant_loss(module, test)
    except USER_ERRORS:  # such as a loss that needs the model's own outputs
        return False
    return constant_loss is not None and bool(losses.mean() >= constant_loss - NEGLIGIBLE * abs(constant_loss))


def _constant_loss(module: OwnClassifier, test: LabelledData) -> float | None:
    """The mean loss of the mean target; None unless the model has one output value for each value of a target."""

    def samples() -> Iterator[tuple[Tree, Tree]]:
        return (batch for _, batch in evaluation_batches(test, 1, next(module.parameters()).device))

    inputs, first = next(samples())
    output = module(inputs)
    if not (isinstance(output, torch.Tensor) and isinstance(first, torch.Tensor)) or output.numel() != first.numel():
        return None
    total, targets_vary = torch.zeros_like(first, dtype=torch.float32), False
    for _, target in samples():
        if target.shape != first.shape:
            return None
        total += target
        targets_vary = targets_vary or not torch.equal(target, first)
    if not targets_vary:
        return None
    constant = _Constant((total / len(test)).reshape(output.shape))
    return float(np.mean([module.hooks.objective(constant, *batch).item() for batch in samples()]))
