"""Drafts, reviews and publishes a task. Start at `publish`."""
