"""Record linkage: finds the same persons and rows in different datasets of a site."""
