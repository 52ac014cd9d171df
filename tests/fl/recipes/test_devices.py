"""A recipe's process reports its GPU test."""

import pytest

from bflnode.fl.recipes import RecipeConfig, calls
from tests.fl.recipes import tiny
from tests.fl.recipes.test_learner import ZEROS, learner_in

STAND_IN = """
import sys
from unittest.mock import MagicMock
sys.modules["torch"] = torch = MagicMock(Tensor=type("Tensor", (), dict()))
torch.nn.Module = torch.Generator = torch.Tensor
torch.cuda.is_available.return_value = {is_found}
torch.ones.side_effect = {error}
"""
"""Takes the place of torch, whose import takes seconds."""


@pytest.mark.parametrize(
    ("is_found", "error", "expected"),
    [(True, None, ("cuda", False)), (True, "RuntimeError", ("cpu", True)), (False, "RuntimeError", ("cpu", False))],
)
def test_the_caller_learns_where_a_recipe_ran(tmp_path, digits_file, monkeypatch, is_found, error, expected):
    monkeypatch.setattr(tiny, "SOURCE", STAND_IN.format(is_found=is_found, error=error) + tiny.SOURCE)
    learner_in(tmp_path).evaluate(ZEROS, digits_file, RecipeConfig(device="auto"))
    assert (calls.last_device().device, calls.last_device().has_gpu_failed) == expected
