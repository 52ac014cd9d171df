"""Finds a task's model at this site, and opens it for prediction, evaluation and export. Start at `predictor`."""
