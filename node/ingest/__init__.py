"""Reads the owner's datasets and recipes. Start at `source`."""
