"""State the package's job."""
