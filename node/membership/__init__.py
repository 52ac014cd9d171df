"""Founding a network, inviting members, their decisions, and their names and addresses."""
