"""Differential privacy: accounting, gradient clipping and DP-SGD. Start at `accounting`."""
