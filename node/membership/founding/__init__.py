"""How organisations found a network: each makes its own keys, and all make the same genesis."""
