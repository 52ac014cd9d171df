"""Runs the exact analyses of version 2: several side by side, each released in stages that sites may object to."""
