"""Recognises a stored experiment that began under other defaults or another trainer, and words the way to repeat it.

Its runs are still reported, but never continued or reused: one comparison must not mix two ways to train.
"""

import shlex
from contextlib import suppress
from itertools import count
from pathlib import Path

from bflnode.fl.dp.accounting import FIXED_DELTA_EDITION
from bflnode.node.config.toml_file import parse_table

from .file import EQUAL_STEPS_EDITION, MethodEntry
from .growth import StoredFolder

FORMAT = 3
"""The `format` of a new folder. Raise it in a release that changes the results of training, even in their last bits."""

FIXED_DELTA_FORMAT = 2
"""The `format` of a folder of edition 12 in which the method `private` defaults to delta 1e-5, and not to n^-1.1."""


def outdated_reason(folder: StoredFolder) -> str:
    """The reason for which a stored experiment cannot continue; empty if it can."""
    if (edition := folder.experiment.edition) < EQUAL_STEPS_EDITION:
        return f"it has the rules and defaults of edition {edition}, which this version no longer runs"
    if folder.metadata()["format"] < FORMAT:
        return "an earlier version of bflnode began it, whose trainer gives other results"
    return ""


def has_larger_delta(folder: StoredFolder, entry: MethodEntry) -> bool:
    """Whether the stored runs of an entry of `private` have delta max(n, 100)^-1.1."""
    if "edition" in entry.settings:
        return _asks_for_larger_delta(entry)
    return folder.experiment.edition < EQUAL_STEPS_EDITION and folder.metadata()["format"] != FIXED_DELTA_FORMAT


def repeat_advice(folder: StoredFolder) -> str:
    """The steps that run a stored experiment again in a new folder, with today's defaults."""
    experiment, stored, path = folder.experiment, folder.path / "experiment.toml", folder.path.absolute()
    steps = []
    if (file := _original_file(folder.source, stored)) is None:
        # A file's paths are relative to its own folder.
        has_source = folder.source.is_dir()
        file = _unused((folder.source if has_source else path.parent) / path.name, ".toml")
        steps.append(f"copy its file with `{shlex.join(['cp', str(stored), str(file)])}`")
        if not has_source:
            steps.append(f"correct any paths in the copy that were relative to {folder.source}")
    names_edition = "edition" in parse_table(stored.read_bytes(), stored)
    if names_edition or any(map(_asks_for_larger_delta, experiment.methods)):
        steps.append(f"remove `edition` from {file}")
    steps.append(f"run `{shlex.join(['bflnode', 'experiment', 'run', str(file), '-o', str(_unused(path))])}`")
    return f"To repeat the experiment with today's defaults, {', then '.join(steps)}"


def _asks_for_larger_delta(entry: MethodEntry) -> bool:
    return entry.name == "private" and entry.settings.get("edition") in range(FIXED_DELTA_EDITION)


def _original_file(source: Path, stored: Path) -> Path | None:
    """The file that the experiment was begun with, unless it has changed or gone."""
    content = stored.read_bytes()
    for file in sorted(source.glob("*.toml")):
        with suppress(OSError):
            if file.stat().st_size == len(content) and file.read_bytes() == content and not file.samefile(stored):
                return file
    return None


def _unused(path: Path, suffix: str = "") -> Path:
    names = (path.with_name(f"{path.name}-{number}{suffix}") for number in count(2))
    return next(name for name in names if not name.exists())
