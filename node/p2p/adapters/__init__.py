"""Adapts py-libp2p to our transport and limits. Start at `libp2p_repairs`."""
