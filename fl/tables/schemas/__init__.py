"""The schema that sites share, and each site's column mapping. Start at `schema.Schema`."""
