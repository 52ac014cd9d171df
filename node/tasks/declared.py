"""Turns an app's declaration into task settings. What the task itself states takes precedence, with a note."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from bflnode.consensus.chain.specification import PERMILLE
from bflnode.fl.recipes.declaration import Declaration

from .builder import Spelling, TaskSettingsError, toml_spelling
from .task_file import TaskSettings, value_faults

AGGREGATION_KEYS = ("combination", "server_optimiser", "rule", "weighting", "clusters", "server_step", "momentum")
"""A task that gives one of these has chosen its own aggregation."""

_FOR_ANY_AGGREGATION = ("rounds", "secure_aggregation")


@dataclass(frozen=True, slots=True)
class Declared:
    """The settings that a task takes from an app, and what its author must be told."""

    settings: Mapping[str, Any] = field(default_factory=dict)
    notes: tuple[str, ...] = ()


def declared_settings(
    declaration: Declaration,
    settings: TaskSettings,
    spell: Spelling = toml_spelling,
    is_given: Callable[[str], bool] | None = None,
) -> Declared:
    """The app's settings that the task does not state itself.

    Args:
        declaration: the app's.
        settings: the task's, with the final number of participants.
        spell: for messages.
        is_given: whether the user has chosen a key; by default the settings know.

    Raises:
        TaskSettingsError: no settings give the app's aggregation, and the task chooses none.
    """
    is_given, name = is_given or settings.is_given, declaration.strategy
    own, notes = dict(declaration.settings), list(declaration.notes)
    if chosen := next(filter(is_given, AGGREGATION_KEYS), ""):
        wanted = own.get("combination", "mean"), own.get("server_optimiser")
        if name and (declaration.refusal or wanted != (settings.combination, settings.server_optimiser)):
            notes.append(f"the task sets {spell(chosen, '')}, so its aggregation replaces that of {name}")
            own = {key: own[key] for key in _FOR_ANY_AGGREGATION if key in own}
    try:
        if declaration.refusal and not chosen:
            raise TaskSettingsError(declaration.refusal)
        notes += _convert_krum(own, settings.participants, is_chosen=bool(chosen))
        for key, fault in value_faults(TaskSettings, own):
            if not is_given(key):
                raise TaskSettingsError(f"its {key} is {own[key]} ({fault})")
    except TaskSettingsError as error:
        subject = f"the aggregation of {name or 'the app'}"
        raise TaskSettingsError(f"{subject} is not supported, because {error}: {_remedy(spell)}") from error
    for key in [key for key in own if is_given(key)]:
        if (value := own.pop(key)) != getattr(settings, key) and key != "rounds":  # the app is told the task's rounds
            notes.append(f"the task's {spell(key, '')} replaces the app's, which is {json.dumps(value)}")
    if own:
        notes.insert(0, f"the task takes {settings_text(own)} from the app{f' ({name})' if name else ''}")
    return Declared(own, tuple(f"Note: {note}." for note in notes))


@contextmanager
def explaining(declared: Declared, spell: Spelling = toml_spelling) -> Iterator[None]:
    """Add to a refusal of the settings that some of them come from the app."""
    try:
        yield
    except TaskSettingsError as error:
        if declared.settings.keys() <= {"rounds"}:
            raise
        remedy = _remedy(spell) if declared.settings.keys() - {*_FOR_ANY_AGGREGATION} else "change the app or the task"
        raise TaskSettingsError(f"{error}. The app asks for {settings_text(declared.settings)}: {remedy}") from error


def _remedy(spell: Spelling) -> str:
    return f"to train with FedAvg instead, set {spell('combination', 'mean')}"


def settings_text(settings: Mapping[str, Any]) -> str:
    """Settings as a task file has them, on one line."""
    return ", ".join(f"{key} = {json.dumps(value)}" for key, value in settings.items())


def _convert_krum(own: dict[str, Any], sites: int, *, is_chosen: bool) -> list[str]:
    """Replace Krum's counts by the proportion that gives them for this number of sites; returns the notes."""
    malicious, selected = own.pop("malicious", None), own.pop("selected", 1)
    if not isinstance(malicious, int):
        return []
    obstacle = ""
    if sites < 2 * malicious + 3:
        obstacle = f"Krum needs {2 * malicious + 3} sites to withstand {malicious}, and the task expects {sites}"
    elif selected not in (1, sites - malicious):
        obstacle = f"it selects {selected} models, and multi-krum selects all {sites - malicious} that it trusts"
    if obstacle and is_chosen:
        return [f"the task's aggregation differs from the app's: {obstacle}"]
    if obstacle:
        raise TaskSettingsError(obstacle)
    own["hostile"] = -(-PERMILLE * malicious // sites) / PERMILLE
    notes = [f"the task assumes {malicious} of {sites} sites to be malicious, and that proportion of any other number"]
    return notes + ["multi-krum gives the selected models equal weights, and Flower weights them"] * (selected != 1)
