"""Peer scores, penalties, bans and peer slots. Start at `penalties`."""
