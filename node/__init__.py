"""All input and output: command line, configuration, network, RPC, worker processes, clock and wiring."""
