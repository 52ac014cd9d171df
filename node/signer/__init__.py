"""The remote signer: a separate process that holds the account key, and its signing policy. Start at `service`."""
