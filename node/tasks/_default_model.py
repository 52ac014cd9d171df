"""The note for a task on a table that gets the linear model without asking for it."""

from bflnode.fl.models._gam import GAM
from bflnode.fl.sums._gam.budget import size_error

from .builder import Spelling, toml_spelling
from .task_file import TaskSettings

DEFAULT_MODEL_NOTE = "{gam} is usually more accurate, with the same privacy guarantee."


def default_model_note(settings: TaskSettings | None, spell: Spelling = toml_spelling) -> str:
    """Empty if the user has chosen a model, or if `gam` could not run with this table and privacy."""
    if settings is None or settings.columns is None or settings.is_given("architecture") or settings.initial:
        return ""
    is_possible = settings.has_model and settings.epsilon and not size_error(settings.columns)
    return DEFAULT_MODEL_NOTE.format(gam=spell("architecture", GAM)) if is_possible else ""
