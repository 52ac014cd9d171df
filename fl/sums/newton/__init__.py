"""Newton's method for linear models, from the sites' summed gradients and curvatures. Start at `engine`."""
