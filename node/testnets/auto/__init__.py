"""Chooses the model of a trial (`--architecture auto`), and the trial to run next."""
