"""The simulated clients of experiments, and their attacks. Start at `client_round`."""
