"""The scorecard: the models that real nodes deliver with default settings, beside training alone, FedAvg and pooling.

`cases` divides the datasets, `nodes` trains on real nodes, `references` trains without them, `scores` evaluates both,
and `report` stores the scores and summarises them. `__main__` describes the protocol.

`groups` is the command for sites that form groups. Its parts are `grouped_cases`, `group_scores` and `group_report`,
and `experiment` trains in one process in place of `nodes`.
"""
