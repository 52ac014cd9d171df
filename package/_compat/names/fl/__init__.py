"""Retired definitions of `fl`."""
