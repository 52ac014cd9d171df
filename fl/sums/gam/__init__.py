"""A differentially private generalised additive model with pairwise interactions; see docs/internals/gam.md."""
