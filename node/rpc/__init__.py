"""The HTTP server of a running node: JSON-RPC, health probes and metrics."""
