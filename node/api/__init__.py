"""The JSON-RPC API: response types, methods, errors and the HTTP client."""
