"""Retired names of `bflnode.node.keys.sealing`."""

from nacl.secret import SecretBox

OVERHEAD_BYTES = SecretBox.NONCE_SIZE + SecretBox.MACBYTES
"""How much longer a sealed file is than its content."""
