"""Counts of the rows and people that a task uses at one site, for its owner's consent. They never leave the site."""
