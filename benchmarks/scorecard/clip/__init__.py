"""Paired runs of the grid's tasks that measure screening's clip: under faults, and with honest sites.

`studies` lists the runs, `measure` scores one, and `report` compares them.
"""
