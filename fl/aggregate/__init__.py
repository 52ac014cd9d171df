"""Aggregation strategies, similarity metrics and the models of coalitions. Start at `registry`."""
