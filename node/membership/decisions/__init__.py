"""The members' decisions: reviewing, signing, storing and exchanging them."""
