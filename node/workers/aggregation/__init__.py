"""Builds the jobs that aggregate a round and evaluate coalitions, and checks their results. Start at `schemes`."""
