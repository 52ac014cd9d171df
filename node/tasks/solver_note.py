"""The note for a private task in which a setting has replaced the default solver with DP-SGD."""

from bflnode.node.support.formatting import listed

from .conditions import SETTING, spelled
from .conflicts import CONFLICTS, Scope
from .roles import with_task_schema
from .task_file import TaskSettings

_MODEL_KEYS = ("solver", "architecture")
"""These settings name the solver or the model, so their effect needs no note."""


def changed_solver_note(settings: TaskSettings) -> str:
    """Empty unless the task takes gradient steps only because of settings that have another purpose.

    `settings` are valid but not yet resolved, so that they show what the user has given.
    """
    settings = with_task_schema(settings)
    if not (settings.epsilon and settings.has_model):
        return ""
    for scope, solver in ((Scope.NEWTON, "Newton's method"), (Scope.CLASS_MEANS, "class means")):
        obstacles = [one for conflict in CONFLICTS[scope] for one in conflict.others if one.holds(settings)]
        keys = [None if one.is_absence else SETTING.fullmatch(one.label) for one in obstacles]
        if keys and all(key and key[1] not in _MODEL_KEYS for key in keys):
            causes = list(dict.fromkeys(spelled(one.label, settings) for one in obstacles))
            return (
                f"Warning: {listed(causes)} changed the solver from {solver} to DP-SGD, which is usually less "
                f"accurate. Leave {'them' if causes[1:] else 'it'} out to keep the default solver."
            )
    return ""
