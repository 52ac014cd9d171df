"""Recipes: training code that a data owner installs and approves by hash, run in its own interpreter."""

from .installation import RecipeConfig, RecipeError
from .learner import describe_recipe

__all__ = ["RecipeConfig", "RecipeError", "describe_recipe"]
