"""Retired names of `bflnode.node.commands.operations.testnet`."""

MICRO = 10**6

MILLE = 1000
