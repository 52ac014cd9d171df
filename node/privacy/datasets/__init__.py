"""Stored datasets, their views, the people in them, and withdrawals."""
