"""Contribution evaluation with a recipe."""

import numpy as np

from bflnode.consensus.economy.shapley import MAX_LOSS
from bflnode.fl.aggregate.coalitions import Coalitions
from bflnode.fl.models.task_model import RecipeModel
from bflnode.fl.recipes.learner import trial
from bflnode.fl.recipes.validation import pack_arrays
from bflnode.node.workers.jobs import RecipeRun
from bflnode.node.workers.learners import ExternalLearner
from tests.fl.recipes.tiny import tiny_recipe, tiny_spec


def test_weights_that_give_a_nan_get_the_worst_loss_and_the_others_are_still_evaluated(tmp_path):
    folder = tiny_recipe(tmp_path / "own", in_evaluate="metrics['loss'] = np.sqrt(model['bias'][0])")
    spec, validation = tiny_spec(folder), tmp_path / "validation"
    validation.write_bytes(pack_arrays({"x": np.zeros((1, 64)), "y": np.array([0])}))
    start, *sent = (
        {"bias": np.full(10, bias, np.float32), "weight": np.zeros((64, 10), np.float32)} for bias in (0, -1, 1)
    )
    coalitions = Coalitions([start, start], sent)
    with trial(folder) as installation:
        learner = ExternalLearner(RecipeModel(spec, spec.table), spec, RecipeRun(installation))
        with learner.validation(validation) as loss_of:
            assert loss_of(coalitions, 0b01) == MAX_LOSS
            assert 0 < loss_of(coalitions, 0b10) <= 1_000_000
