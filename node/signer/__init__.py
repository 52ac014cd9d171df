"""A key in a process of its own: the signer, what nodes ask it, and the rules by which it answers."""
