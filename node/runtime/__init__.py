"""The wiring and the health monitoring of a running node."""
