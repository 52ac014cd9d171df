"""Payouts, contribution evaluation, reputation and the scheduling of tasks. Start at `payment`."""
