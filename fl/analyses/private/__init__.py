"""Differentially private `describe` and `evaluate`: bounded sums with Gaussian noise, and their noise intervals."""
