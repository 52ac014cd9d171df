"""Prediction with a trained model, and its export. Start at `loaded_model`."""
