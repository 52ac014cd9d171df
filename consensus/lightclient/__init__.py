"""Light-client verification and proof files. Start at `verifier`."""
