"""Turns a file into a table. Start at `reading.read_table`."""
