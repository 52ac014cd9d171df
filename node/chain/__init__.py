"""The chain as this node stores it, and what the node reads from its state. Start at `live`."""
