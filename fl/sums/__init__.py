"""Methods of one shape: each site computes a vector, the vectors are summed, and the sum gives the next state."""
