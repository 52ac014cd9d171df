"""Finds the runs of a stored experiment that began under other defaults, and words the way to repeat them.

Such runs are still reported, but never continued or reused: one comparison must not mix two sets of defaults.
"""

import shlex
from contextlib import suppress
from itertools import count
from pathlib import Path

from bflnode.fl.dp.accounting import FIXED_DELTA_EDITION
from bflnode.node.config.toml_file import parse_table
from bflnode.node.state.outdated_tasks import OLDEST_TRAINED_EDITION

from ._growth import StoredFolder
from .file import Experiment, MethodEntry

FIXED_DELTA_FORMAT = 2
"""The `format` of a folder in which the method `private` defaults to delta 1e-5. In format 1 its default was
n^-1.1, and versions that have only that default refuse this format."""


def outdated_methods(folder: StoredFolder) -> dict[str, str]:
    """The title of each method whose runs cannot continue, with the reason."""
    experiment = folder.experiment
    if experiment.edition < OLDEST_TRAINED_EDITION:
        reason = f"it has the rules and defaults of edition {experiment.edition}, which this version no longer runs"
        return {entry.title: reason for entry in experiment.methods}
    titles = methods_with_larger_delta(folder)
    reason = f"the runs of {', '.join(titles)} have less noise than delta 1e-5 needs, the only delta of this version"
    return dict.fromkeys(titles, reason)


def methods_with_larger_delta(folder: StoredFolder) -> list[str]:
    """The titles of the entries of `private` whose runs have delta max(n, 100)^-1.1."""
    entries = _private_entries(folder.experiment)
    titles = _with_default_delta(folder) if _began_with_larger_default(folder) else set()
    return [entry.title for entry in entries if entry.title in titles or _asks_for_larger_delta(entry)]


def record_default_delta(folder: StoredFolder) -> None:
    """Mark a folder before its first run with the default noise of `private` begins."""
    if _with_default_delta(folder) and not _began_with_larger_default(folder):
        folder.save_metadata(format=FIXED_DELTA_FORMAT)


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
    if names_edition or any(map(_asks_for_larger_delta, _private_entries(experiment))):
        steps.append(f"remove `edition` from {file}")
    steps.append(f"run `{shlex.join(['bflnode', 'experiment', 'run', str(file), '-o', str(_unused(path))])}`")
    return f"To repeat the experiment with today's defaults, {', then '.join(steps)}"


def _private_entries(experiment: Experiment) -> list[MethodEntry]:
    return [entry for entry in experiment.methods if entry.name == "private"]


def _asks_for_larger_delta(entry: MethodEntry) -> bool:
    return entry.settings.get("edition") in range(FIXED_DELTA_EDITION)


def _with_default_delta(folder: StoredFolder) -> set[str]:
    return {entry.title for entry in _private_entries(folder.experiment) if "edition" not in entry.settings}


def _began_with_larger_default(folder: StoredFolder) -> bool:
    titles = _with_default_delta(folder)
    is_begun = any(plan.entry.title in titles and folder.run(plan).state() for plan in folder.plans)
    return is_begun and folder.metadata()["format"] != FIXED_DELTA_FORMAT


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
