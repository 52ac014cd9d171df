"""Registered tables and their views: stable keys, the roles that a task names, and deriving its rows."""
