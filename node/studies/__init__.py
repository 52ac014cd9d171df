"""Publishes statistical analyses from Python, and presents their results; `bflnode.studies` exports the names."""
