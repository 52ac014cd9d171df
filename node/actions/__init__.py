"""A user's actions for all front ends: functions that return values and notes, and print nothing."""
