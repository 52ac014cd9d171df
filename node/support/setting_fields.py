"""Where the chain stores each task setting: its key in a task file, its record field, and its unit.

Building, comparing, copying and showing a task all read this table. The settings' types and ranges are in
`tasks.task_file`. Queries import this module, so it must import neither pydantic nor numpy.
"""

from collections.abc import Mapping

SETTING_FIELDS: Mapping[str, tuple[str, int]] = {
    "rounds": ("specification.rounds", 1),
    "reward": ("specification.reward", 10**6),
    "participants": ("specification.clients_start", 1),
    "min_participants": ("specification.clients_min", 1),
    "max_participants": ("specification.clients_max", 1),
    "times.registration": ("specification.deadlines.registration_ms", 1000),
    "times.training": ("specification.deadlines.commit_ms", 1000),
    "times.aggregation": ("specification.deadlines.aggregate_ms", 1000),
    "times.approval": ("terms.approval_ms", 1000),
    "wait_for_all": ("terms.waits_for_all", 1),
    "training.epochs": ("specification.epochs", 1),
    "training.batch_size": ("specification.batch_size", 1),
    "training.learning_rate": ("specification.learning_rate_micro", 10**6),
    "min_steps": ("terms.min_steps", 1),  # only for the order: copies state it before `local_training`
    "epsilon": ("terms.epsilon_milli", 1000),
    "rule": ("specification.rule", 1),
    "combination": ("specification.combination", 1),
    "weighting": ("specification.weighting", 1),
    "hostile": ("specification.hostile_permille", 1000),
    "clip": ("specification.clip_permille", 1000),
    "server_step": ("specification.step_permille", 1000),
    "momentum": ("specification.momentum_permille", 1000),
    "shared": ("specification.shared_permille", 1000),
    "clusters": ("specification.clusters", 1),
    "similarity": ("specification.similarity", 1),
    "probe_mode": ("specification.probe_mode", 1),
    "psi": ("specification.psi", 1),
    "rho": ("specification.rho", 1),
    "valued": ("terms.valued_rounds", 1),
}
"""The numbers, flags and choices by dotted key: the field, and its units per unit of the setting.

A term with the name and the unit of its setting needs no row: `task_file.STORED_SETTINGS` adds those. A copy of a task
states its settings in this order, so a setting follows those that it depends on.
"""


def fields_in(record: str, table: Mapping[str, tuple[str, int]] = SETTING_FIELDS) -> dict[str, tuple[str, int]]:
    """The rows of one record, such as "terms", with the plain names of their fields."""
    rows = ((key, *path.rpartition("."), scale) for key, (path, scale) in table.items())
    return {key: (name, scale) for key, owner, _, name, scale in rows if owner == record}
