"""Retired limits from when a baseline took turns with training, and left rounds out. They have no effect."""

BASELINE_PATIENCE = 1.5
MIN_PATIENCE_S = 2.0
RESERVED_S = 10.0
MAX_WAITING = 4
