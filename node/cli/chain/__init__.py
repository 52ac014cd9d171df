"""The commands for the chain, accounts, rewards, validators and decisions."""
