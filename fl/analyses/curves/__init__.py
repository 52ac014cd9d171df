"""Survival curves from binned times, in the current version of the statistics. Start at `kaplan_meier`."""
