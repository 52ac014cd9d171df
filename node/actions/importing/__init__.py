"""Imports a dataset into a home. Start at `dataset`."""
