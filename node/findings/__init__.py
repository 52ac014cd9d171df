"""Findings: the faults that screening and the label check have found in a site's updates or labels."""
