"""Parses and validates a table against a schema. Start at `checking`."""
