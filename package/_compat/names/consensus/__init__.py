"""Retired definitions of `consensus`."""
