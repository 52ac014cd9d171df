"""Spectral clustering of updates, the choice of the number of clusters, and groups that keep their own models."""
