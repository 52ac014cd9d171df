"""The rules of tasks whose clusters keep their own models."""
