"""Turns a notebook's live functions and objects into the source of a recipe. Start at `recipe_source`."""
