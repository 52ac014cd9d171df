"""Retired definitions of `node.duties`."""
