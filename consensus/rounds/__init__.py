"""The life cycle of a task and of its learning rounds. Start at `phases`."""
