"""Retired definitions of `node.experiments`."""
