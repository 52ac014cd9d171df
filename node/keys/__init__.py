"""Key storage, encryption, and the client of a remote signer."""
