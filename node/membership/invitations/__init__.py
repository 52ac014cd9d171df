"""Joining by invitation: the secret text, its protocol, the inviting node and the invited one."""
