"""The grid that checks a change of the rules for clusters.

`cells` lists the cells, `sites` draws their data, `ledger` runs a task, `measure` scores it, and `report` compares.
"""
