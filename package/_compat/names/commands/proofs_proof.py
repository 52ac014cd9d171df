"""Retired names of `bflnode.node.commands.proofs.proof`."""

COPY_BYTES = 1024 * 1024
"""Chunk size for hashing a model file as a stream. Released API; `proof check` reads the whole file."""
