"""The BFT state machine, after Tendermint. Start at `machine`."""
