"""Metrics, and the comparison of models. Start at `evaluation`."""
