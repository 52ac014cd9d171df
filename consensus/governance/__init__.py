"""A consortium's decisions, and upgrades to a later edition. Start at `decisions`."""
