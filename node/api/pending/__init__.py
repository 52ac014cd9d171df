"""The work that a task still has pending at a site, and the one function that waits for it."""
