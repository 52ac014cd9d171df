"""The web dashboard: pages about a node, its network and its tasks. Start at `public_pages`."""
