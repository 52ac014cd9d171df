"""Decides which runs of a folder a changed experiment file can reuse.

A run is reused only if a fresh folder would give the same results. Its settings and the software versions are compared
here. The data, the recipe and own code are compared by their hashes before anything runs; see `ExperimentFolder.pin`
and `own_code`. Results are never removed: a run that cannot be reused is refused.
"""

import json
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any, Protocol

from pydantic import BaseModel

from bflnode.fl.recipes.in_process import defined_names
from bflnode.node.config.home import expanded
from bflnode.storage.durable import write_durably

from .file import Experiment, ExperimentError, RunPlan, plans

VERSIONS_FILE = "versions.txt"
"""In a run's folder: the software that has played its rounds, one package per line."""

_PER_RUN = frozenset({"seeds", "alphas", "methods", "attack", "robust", "rules"})
"""The settings that are compared run by run. Every other setting is an input of all runs."""

_NEW_FOLDER = "choose another folder with -o"


class _Run(Protocol):
    """The part of `store.RunFolder` that is read here; that module imports this one."""

    path: Path

    def state(self) -> object: ...


class StoredFolder(Protocol):
    """The part of `store.ExperimentFolder` for the modules that it imports."""

    @property
    def path(self) -> Path:
        """The experiment's folder."""

    @property
    def experiment(self) -> Experiment:
        """The settings in the experiment file."""

    @property
    def source(self) -> Path:
        """The folder that paths in the file are relative to."""

    @property
    def plans(self) -> tuple[RunPlan, ...]:
        """The plans of all runs."""

    def run(self, plan: RunPlan) -> _Run:
        """The folder of a run."""

    def metadata(self) -> dict[str, Any]:
        """The content of `experiment.json`."""

    def save_metadata(self, **facts: object) -> None:
        """Add facts to `experiment.json`."""


def record_versions(run: _Run) -> None:
    """Add the installed versions to those of a run that is about to play a round."""
    earlier = _recorded_versions(run) if run.state() else set()
    run.path.mkdir(parents=True, exist_ok=True)
    write_durably(run.path / VERSIONS_FILE, "".join(f"{line}\n" for line in sorted(earlier | _versions())).encode())


def reused_runs(folder: StoredFolder, changed: Experiment) -> dict[str, str]:
    """The name of each begun run of a folder, with its name in the changed experiment. A list of attacks renames runs.

    Raises:
        ExperimentError: a begun run has other inputs in the changed experiment, or is no part of it.
    """
    old, refusal = folder.experiment, f"{folder.path} has an experiment with another file"
    begun = [plan for plan in folder.plans if folder.run(plan).state()]
    if begun and (setting := next(_shared_changes(folder, changed), "")):
        raise ExperimentError(
            f"{refusal}: {_NEW_FOLDER}, or restore {setting}, on which all its runs depend. To continue it unchanged: "
            f"`bflnode experiment resume {shlex.quote(str(folder.path))}`"
        )
    wanted = {_run_inputs(changed, plan): plan.name for plan in plans(changed)}
    names = {plan.name: wanted[key] for plan in begun if (key := _run_inputs(old, plan)) in wanted}
    stored = sorted(state.parent.name for state in (folder.path / "runs").glob("*/state.json"))
    if stale := [name for name in stored if name not in names]:
        raise ExperimentError(
            f"{refusal}: {_NEW_FOLDER}, or keep the settings of its runs (a method with other settings needs its own "
            f"label). To discard the runs that this file changes or drops: `rm -r {_paths(folder, stale, stored)}`"
        )
    if names and set(wanted) - {_run_inputs(old, plan) for plan in folder.plans}:
        for reason in _unchecked_inputs(folder, begun):
            raise ExperimentError(f"{refusal}, whose runs cannot be reused, because {reason}: {_NEW_FOLDER}")
    return names


def _shared_changes(folder: StoredFolder, changed: Experiment) -> Iterator[str]:
    """The changed settings that all runs have. Within a table, naming a default can replace a derived one."""
    old = folder.experiment
    for key in Experiment.model_fields:
        before, after = (_given(getattr(one, key)) for one in (old, changed))
        if key in _PER_RUN or _text(before) == _text(after):
            continue
        if isinstance(before, Mapping) and isinstance(after, Mapping):
            yield from (
                f"{key}.{one}" for one in {**before, **after} if _text(before.get(one)) != _text(after.get(one))
            )
        yield key
    has_private = {any(entry.name == "private" for entry in one.methods) for one in (old, changed)}
    model = str(folder.metadata().get("architecture", "")).partition("/")[0]
    if len(has_private) > 1 and not old.architecture and model in ("cnn", "convnet"):
        yield "the presence or absence of the method private, which decides the default architecture"


def _run_inputs(experiment: Experiment, plan: RunPlan) -> str:
    attack, entry = plan.attack or experiment.attack, plan.entry
    method = (entry.name, entry.title, entry.settings, dict(experiment.robust_of(entry)))
    return _text([method, float(plan.alpha), plan.seed, dict(attack) if attack and attack.share else None])


def _unchecked_inputs(folder: StoredFolder, begun: Sequence[RunPlan]) -> Iterator[str]:
    experiment = folder.experiment
    if experiment.model.needs_code_approval:
        names = defined_names(folder.source / expanded(experiment.recipe))
        if experiment.model.has_own_loop or "load_data" in names or "data_sha256" not in folder.metadata():
            yield "its recipe loads its own data, which may have changed"
    for plan in begun:
        if other := sorted(_recorded_versions(folder.run(plan)) - _versions()):
            yield f"{plan.name} ran with {' and '.join(other)}"


def _recorded_versions(run: _Run) -> set[str]:
    try:
        return set((run.path / VERSIONS_FILE).read_text(encoding="utf-8", errors="replace").splitlines())
    except FileNotFoundError:
        return {"an earlier version of bflnode"}


@cache
def _versions() -> frozenset[str]:
    found = set()
    for package in ("bflnode", "torch", "numpy"):
        try:
            found.add(f"{package} {version(package)}")
        except PackageNotFoundError:
            continue
    return frozenset(found)


def _paths(folder: StoredFolder, stale: Sequence[str], stored: Sequence[str]) -> str:
    """The stale runs as shell words, with one pattern for all runs of a method or of a seed."""
    runs, words, left = Path(folder.path, "runs"), [], set(stale)
    for name in stale:
        patterns = (f"{name.rpartition('-alpha')[0]}-alpha[0-9]*", f"*-seed{name.rpartition('-seed')[2]}")
        for pattern in patterns if name in left else ():
            matched = {one for one in stored if Path(one).match(pattern)}
            if len(matched & left) > 1 and matched <= set(stale):
                words.append(f"{shlex.quote(str(runs))}/{pattern}")
                left -= matched
    return " ".join([*words, *(shlex.quote(str(runs / name)) for name in sorted(left))])


def _given(value: object) -> object:
    return value.model_dump(exclude_unset=True) if isinstance(value, BaseModel) else value


def _text(value: object) -> str:
    return json.dumps(value, sort_keys=True, default=repr)
