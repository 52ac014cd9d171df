"""Likelihoods, solvers and inference of regressions. Light to import."""
