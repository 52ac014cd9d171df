"""Builds analysis plans from task settings, and validates them against a schema and the registry of analyses."""
