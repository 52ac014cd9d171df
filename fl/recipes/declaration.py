"""The rounds and aggregation strategy of a Flower app or NVFlare job, as task settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from .calls import Request, call
from .installation import Installation, RecipeConfig
from .runner.channel import ALERT_PREFIX, WARNING_PREFIX, Arrays, Failure, Fault

KEYS = frozenset(
    {"rounds", "secure_aggregation", "combination", "weighting", "hostile", "malicious", "selected"}
    | {"server_optimiser", "eta", "beta1", "beta2", "tau"}
)
"""The settings that an app may propose. Its code is not trusted with others, such as rewards or paths."""

MAX_NOTES, MAX_TEXT = 32, 400
"""Notes, and characters of each text: an app can write any lines to its log."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """An app's own settings. A native recipe declares nothing.

    Attributes:
        strategy: the name of its aggregation; empty if it has none.
        settings: with `KEYS`, unchecked. Krum's `malicious` and `selected` count sites. FedAvg needs no setting.
        refusal: a clause that says why no settings give its aggregation; empty if some do.
        notes: the parts of the app that are ignored or work differently.
    """

    strategy: str = ""
    settings: Mapping[str, bool | int | float | str] = field(default_factory=dict)
    refusal: str = ""
    notes: tuple[str, ...] = ()


def declare(installation: Installation, config: RecipeConfig, data: Path | None = None) -> Declaration:
    """Ask an installed recipe; the notes are all warnings in its log so far. Raises `RecipeError`."""

    def parse(response: dict[str, Any], _: Arrays) -> Declaration:
        settings = response.get("settings", {})
        is_known = isinstance(settings, dict) and settings.keys() <= KEYS
        if not is_known or not all(isinstance(value, int | float | str) for value in settings.values()):
            raise Failure(Fault.PROTOCOL, f"The strategy's parameters must be plain numbers: {settings}")
        return Declaration(_text(response.get("strategy", "")), settings, _text(response.get("refusal", "")))

    found = call(installation, Request("declare", data, config), parse)
    return replace(found, notes=logged_warnings(installation))


def logged_warnings(installation: Installation) -> tuple[str, ...]:
    """The distinct warnings in a recipe's log."""
    return _marked_lines(Path(installation.log), WARNING_PREFIX)


def logged_alerts(log: Path) -> tuple[str, ...]:
    """The distinct warnings in a recipe's log that affect a task's result; none if there is no log."""
    return _marked_lines(log, ALERT_PREFIX) if log.is_file() else ()


def _marked_lines(log: Path, prefix: str) -> tuple[str, ...]:
    lines = log.read_text(errors="replace").splitlines()
    warnings = (_text(line.partition(prefix)[2]) for line in lines if prefix in line)
    return tuple(dict.fromkeys(warnings))[:MAX_NOTES]


def _text(value: object) -> str:
    text = str(value)[:MAX_TEXT]
    return text if text.isprintable() else ascii(text)
