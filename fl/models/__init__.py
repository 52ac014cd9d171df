"""Built-in architectures and model files. Start at `task_model`."""
