"""The row type of the table in `conflicts`, and how a row becomes an error message.

Texts are templates. `<key>` and `<key=value>` stand for a setting, which each entry point spells in its own way, and
`{s.name}` for an attribute of the settings.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter

from bflnode.fl.data.manifest import ModuleSpec

from .builder import Spelling, TaskSettingsError, toml_spelling
from .task_file import DEFAULTS, TaskSettings

SETTING = re.compile(r"<([a-z0-9_.]+)(?:=([^>]+))?>")
"""A setting in a template: its key, and optionally a value."""

ANY_CLASSIFIER = ModuleSpec(head=("weight",), classes=2)
"""The kind of recipe that allows the most settings."""


@dataclass(frozen=True, slots=True)
class Condition:
    """A property of a task's settings.

    Attributes:
        label: its name in messages.
        holds: the test.
        advice: a further remedy, appended to the messages about it.
        is_absence: whether it holds in the absence of what `label` names.
    """

    label: str
    holds: Callable[[TaskSettings], object]
    advice: str = ""
    is_absence: bool = False


ALWAYS = Condition("", lambda _: True)
"""The second condition of a setting that a venue refuses by itself."""


@dataclass(frozen=True, slots=True)
class Conflict:
    """Any of `settings` is refused together with any of `others`.

    Attributes:
        settings: the refused settings.
        others: the conditions under which they are refused.
        reason: a clause that explains the refusal.
        message: the error, with cause and next step. It may use `{setting}`, `{other}` and `{reason}`.
    """

    settings: tuple[Condition, ...]
    others: tuple[Condition, ...]
    reason: str
    message: str = "{setting} cannot be used with {other}, because {reason}: leave it out"


def used(*keys: str) -> tuple[Condition, ...]:
    """For each key: the setting is not empty, zero or false."""
    return tuple(Condition(f"<{key}>", attrgetter(key)) for key in keys)


def given(*keys: str) -> tuple[Condition, ...]:
    """For each key: the user has set it, even if to its default."""
    return tuple(map(_given, keys))


def _given(key: str) -> Condition:
    return Condition(f"<{key}>", lambda settings: settings.is_given(key))


def changed(key: str) -> Condition:
    """The setting differs from its default."""
    value = attrgetter(key)
    return Condition(f"<{key}>", lambda settings: value(settings) != value(DEFAULTS))


def equals(key: str, first: str, *others: str) -> Condition:
    """The setting has one of these values, also by default."""
    *names, last = (f"<{key}={first}>", *others)
    label = f"{', '.join(names)} or {last}" if names else last
    return Condition(label, lambda settings: getattr(settings, key) in (first, *others))


def chosen(key: str, value: str) -> Condition:
    """The user has set the setting to this value."""
    return Condition(f"<{key}={value}>", lambda settings: settings.is_given(key) and getattr(settings, key) == value)


def without(condition: Condition) -> Condition:
    """The opposite of a condition."""
    return Condition(condition.label, lambda settings: not condition.holds(settings), is_absence=True)


def violations(
    conflicts: Iterable[Conflict], settings: TaskSettings, spell: Spelling = toml_spelling
) -> Iterator[tuple[str, str]]:
    """The key of the refused setting (empty if it is not a single one) and the message, for each conflict in order.

    Until a recipe is described, only the conflicts count that it has both with and without its own training loop.
    """
    if settings.awaits_description:
        classifier = settings.with_module(ANY_CLASSIFIER)
        conflicts = [conflict for conflict in conflicts if any(violations((conflict,), classifier))]
    for conflict in conflicts:
        setting = next((one for one in conflict.settings if one.holds(settings)), None)
        other = setting and next((one for one in conflict.others if one.holds(settings)), None)
        if setting and other:
            template = conflict.message + setting.advice
            for name, text in (("setting", setting.label), ("other", other.label), ("reason", conflict.reason)):
                template = template.replace(f"{{{name}}}", text)
            key = SETTING.fullmatch(setting.label)
            yield key[1] if key else "", spelled(template, settings, spell)


def spelled(template: str, settings: TaskSettings, spell: Spelling = toml_spelling) -> str:
    """A label or message with its settings as the user writes them."""
    return SETTING.sub(lambda found: spell(found[1], found[2] or ""), template).format(s=settings)


def refuse(conflicts: Iterable[Conflict], settings: TaskSettings, spell: Spelling = toml_spelling) -> None:
    """Raise `TaskSettingsError` for the first of the conflicts that the settings have."""
    for _, message in violations(conflicts, settings, spell):
        raise TaskSettingsError(message)
