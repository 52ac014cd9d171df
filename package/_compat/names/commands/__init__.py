"""Retired definitions of `node.commands` and the dashboard."""
