"""The default model of a task on tables, which depends on their size."""

from bflnode.fl.models.gam import GAM
from bflnode.fl.sums.gam.budget import DEFAULT_ROUNDS, size_error

from .assembly import resolve_settings
from .builder import TaskSettingsError
from .entry_points import EntryPoint
from .task_file import TaskSettings

LARGE_TABLE_ROWS = 5_000
"""From so many rows of all sites on, `gam` is more accurate than the linear model. Below, its noise often outweighs."""


def with_table_model(settings: TaskSettings, venue: EntryPoint, rows: int | None = None) -> TaskSettings:
    """The settings with `gam` in place of the default linear model, unless the table is small or `gam` is refused.

    Args:
        settings: not yet resolved, with the final number of participants.
        venue: the entry point.
        rows: of all sites together; None if they are unknown.
    """
    is_open = settings.columns is not None and settings.has_model and not settings.is_given("architecture")
    if not is_open or (rows is not None and rows < LARGE_TABLE_ROWS):
        return settings
    rounds = settings.rounds if settings.is_given("rounds") else DEFAULT_ROUNDS
    gam = settings.model_copy(update={"architecture": GAM, "rounds": rounds})
    try:
        schema = resolve_settings(gam, venue).columns
    except TaskSettingsError:
        return settings
    return settings if schema is None or size_error(schema) else gam
