"""Drives the BFT consensus state machine: messages, time-outs, mempool and evidence."""
