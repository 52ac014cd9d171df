"""Read-only views of the chain, for JSON-RPC and for commands on a stopped node."""
