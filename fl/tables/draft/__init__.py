"""Drafts a schema from one site's table. Start at `drafting`."""
