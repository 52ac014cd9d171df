"""A site refuses invalid terms itself, even if the chain has accepted them."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.sum_terms import Method
from bflnode.node.privacy.policy import PolicyError

from .test_trees import consent, publish
from .test_trees import trial as trial


@pytest.mark.parametrize(("method", "classes"), [(Method.MEAN, 2), (Method.NEWTON, 1)])
def test_a_recipe_with_its_own_loop_must_have_one_class_and_train_locally(trial, method, classes):
    task = publish(trial, method=method)
    specification = replace(task.view.specification, architecture=f"recipe/{'ab' * 28}", classes=classes)
    task.view = replace(task.view, specification=specification)

    with pytest.raises(PolicyError, match="a recipe task must have one class, and train locally"):
        consent(trial.sites[0], task)
