"""Protection against differencing attacks on exact analyses: row sets, the leverage rule, and pins across tasks."""
