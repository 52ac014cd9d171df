"""Dataset policies, the privacy ledger, and the gate for everything that is derived from a dataset."""
