"""Canonical encoding, hashing, signatures and Merkle trees. Start at `records.Record`."""
