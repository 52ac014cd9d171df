"""The commands for tasks, models and experiments."""
