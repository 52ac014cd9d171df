"""Samples, labels, manifests, splits and partitions. Start at `samples.Shard`."""
