"""The commands that make and check light-client proofs."""
