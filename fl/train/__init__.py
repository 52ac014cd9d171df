"""Local training and fine-tuning. Start at `local`."""
