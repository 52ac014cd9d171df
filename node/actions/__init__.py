"""Importing, publishing and sending for all front ends: functions that return values and notes, and print nothing."""
