"""The commands that found, run, diagnose and repair nodes."""
