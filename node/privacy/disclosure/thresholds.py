"""The refusal of exact sums that cannot honour an owner's raised thresholds. No consent overrides it."""

from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.policy import Policy, PolicyError


def check_raised_thresholds(policy: Policy, task: TaskView, name: str) -> None:
    """Raise `PolicyError` if exact sums without staged disclosure checks would ignore a threshold.

    The default thresholds are left to the owner's consent. The outcome depends on no row.
    """
    default, unmet = Policy(), dict[str, tuple[float, float]]()
    if policy.min_cell > default.min_cell:
        unmet["--min-cell"] = policy.min_cell, default.min_cell
    if policy.max_leverage < default.max_leverage:
        unmet["--max-leverage"] = policy.max_leverage, default.max_leverage
    # Without masks every member reads the site's own sums, whatever threshold the task declares.
    withstood = max(task.profile.colluders or 0, default.min_colluders)
    if policy.min_colluders > withstood and task.profile.has_model:  # `check_cohort_policy` has the analyses' rule
        unmet["--min-colluders"] = policy.min_colluders, withstood
    if not unmet:
        return
    raised = " ".join(f"{option} {value:g}" for option, (value, _) in unmet.items())
    relaxed = " ".join(f"{option} {value:g}" for option, (_, value) in unmet.items())
    other_task = "an analysis or a task with an epsilon"
    if list(unmet) == ["--min-colluders"]:
        other_task = f"a task with secure aggregation and colluders = {policy.min_colluders}"
    raise PolicyError(
        f"dataset {name} has {raised}, which this task's exact sums cannot honour: ask for {other_task}, or relax the "
        f"policy with `bflnode data policy {name} {relaxed}`"
    )
