"""Pages about a node, its network and its tasks, for people with a browser."""
