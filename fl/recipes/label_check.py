"""Runs the label check in a recipe's process. The recipe's code shares that process, so the result is checked."""

from collections.abc import Sequence
from math import isfinite
from pathlib import Path
from typing import Any

import numpy as np

from bflnode.fl.scoring.label_check import MAX_CLASSES, LabelCheck
from bflnode.fl.tensors.weights import Tensors

from .calls import Request, call
from .installation import RecipeConfig
from .learner import RecipeLearner
from .runner.channel import Arrays, Failure, Fault

_FUNCTION = "bflnode.fl.train.label_check:check_own_labels"
_LOSS_FUNCTION = "bflnode.fl.train.label_check:own_training_loss"


def request_label_check(
    learner: RecipeLearner,
    joint: Tensors,
    data: Path,
    config: RecipeConfig,
    known: Sequence[int],
) -> LabelCheck:
    """Call `train.label_check.check_own_labels`; raises `RecipeError`."""

    def parse(response: dict[str, Any], arrays: Arrays) -> LabelCheck:
        auc, pairs = response.get("auc"), arrays.get("confused", np.empty((0, 2), np.int64))
        is_auc = auc is None or (isinstance(auc, float) and 0 <= auc <= 1)
        are_pairs = pairs.shape[1:] == (2,) and len(pairs) <= MAX_CLASSES**2 and np.isin(pairs, known).all()
        if not (is_auc and are_pairs):
            raise Failure(Fault.PROTOCOL, "The result of the label check is malformed.")
        confused = tuple((int(first), int(second)) for first, second in pairs)
        return LabelCheck(auc, confused, is_shuffled=response.get("is_shuffled") is True)

    arguments = {"known": list(known)}
    request = Request("check_labels", data, config, joint, function=_FUNCTION, arguments=arguments)
    return call(learner.installation, request, parse)


def request_training_loss(learner: RecipeLearner, tensors: Tensors, data: Path, config: RecipeConfig) -> float:
    """Call `train.label_check.own_training_loss`; raises `RecipeError`."""

    def parse(response: dict[str, Any], _arrays: Arrays) -> float:
        if not (isinstance(loss := response.get("loss"), float) and isfinite(loss)):
            raise Failure(Fault.PROTOCOL, "The loss on the training data is malformed.")
        return loss

    return call(learner.installation, Request("check_labels", data, config, tensors, function=_LOSS_FUNCTION), parse)
