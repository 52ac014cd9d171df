"""The commands of `bflnode testnet`. Start at `group`."""
