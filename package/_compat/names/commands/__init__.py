"""Retired definitions of `node.commands`."""
