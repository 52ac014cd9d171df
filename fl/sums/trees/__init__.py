"""Gradient-boosted trees as a method on sums: sites add up histograms, and validators choose the splits."""
