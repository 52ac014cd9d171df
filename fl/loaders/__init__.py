"""Turns a path into a dataset, with or without an encoder. Start at `datasets.load`."""
