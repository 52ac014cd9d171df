"""Retired definitions of `node`."""
