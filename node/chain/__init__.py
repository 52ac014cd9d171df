"""The chain, the journal and the privacy ledger as this node stores them."""
