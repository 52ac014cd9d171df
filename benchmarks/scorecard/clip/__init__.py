"""Paired runs of the grid's tasks that measure what a faulty site costs gradient training.

`studies` lists the runs, `measure` scores one, and `report` compares them.
"""
