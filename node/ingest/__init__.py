"""The user's datasets, model files and prediction files."""
