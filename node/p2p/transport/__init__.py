"""Sockets, encryption, multiplexing, frames and addresses. Start at `streams`."""
