"""Disclosure control for outputs without noise: consent, cohorts, filters and differencing."""
