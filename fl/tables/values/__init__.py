"""Cells and columns in memory: numbers, dates and units. Start at `table.Table`."""
