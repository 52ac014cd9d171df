"""A node's work in learning rounds: training, aggregation, attestation and contribution evaluation."""
