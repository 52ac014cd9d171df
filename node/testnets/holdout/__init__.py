"""Holds out samples of a trial by person, as its validation set."""
