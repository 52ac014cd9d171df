"""Preparation of outputs that have passed the gate: masks for secure aggregation, and pooled metrics."""
