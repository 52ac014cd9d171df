"""Keeps an experiment's results tied to the code that made them: its rule file, and methods of other packages.

Each run records the hash of the code that it uses, so an edit costs only the runs that depend on it.
"""

import logging
import shlex
import sys
from collections.abc import Collection, Iterator
from functools import cache
from hashlib import sha256
from pathlib import Path

from bflnode.fl import torch_setup
from bflnode.fl.simulation.rule_file import NO_RULES, RuleFile, RuleFileError, load_rule_file
from bflnode.fl.support.extensions import RULE_MODULE_PREFIX
from bflnode.node.config.home import expanded
from bflnode.storage.durable import is_present, write_durably

from .file import Experiment, ExperimentError, RunPlan
from .store import ExperimentFolder

PIN_FILE = "code.sha256"

RULES_COPY = "used-rules.py"

IMPORTS_COPY = "used-imports"
"""A folder with the files that the rule file imports, and with the rule file under its own name."""

_log = logging.getLogger(__name__)


def experiment_rules(experiment: Experiment, source: Path) -> RuleFile:
    """Load the rule file of an experiment whose file is in `source`; raises `ExperimentError`."""
    if not experiment.rules:
        return NO_RULES
    return _loaded(source / expanded(experiment.rules))


def folder_rules(folder: ExperimentFolder) -> RuleFile:
    """Like `experiment_rules`. If the rule file is gone, as after a move, the folder's copy stands in for it."""
    path = folder.source / expanded(folder.experiment.rules)
    if folder.experiment.rules and not path.exists():
        for copy in filter(Path.is_file, (folder.path / IMPORTS_COPY / path.name, folder.path / RULES_COPY)):
            _log.warning("%s is missing, so its copy %s runs", path, copy)
            return _loaded(copy)
    return experiment_rules(folder.experiment, folder.source)


def _loaded(path: Path) -> RuleFile:
    torch_setup.preload()  # a plain import of torch would leave it to the garbage collector, at a fifth more CPU time
    try:
        return load_rule_file(path)
    except RuleFileError as error:
        raise ExperimentError(str(error)) from error


class CodePins:
    """Compares and records the code of an experiment's runs."""

    def __init__(self, folder: ExperimentFolder, rules: RuleFile) -> None:
        self._folder = folder
        self._rules = rules
        self._package_digests = cache(_package_digests)

    def check(self) -> None:
        """Raise `ExperimentError` if a run has results of other code."""
        folder, stale = self._folder, dict[RunPlan, str]()
        for plan in folder.plans:
            pin = folder.run(plan).path / PIN_FILE
            if is_present(pin) and folder.run(plan).state():
                lines = pin.read_text(encoding="utf-8", errors="replace").splitlines()
                if changed := set(lines).symmetric_difference(self._lines(plan)):
                    stale[plan] = min(line.partition("  ")[2] for line in changed)
        if stale:
            names = " and ".join(sorted(set(stale.values())))
            copy = f" ({folder.path / RULES_COPY} is a copy)" if folder.experiment.rules in stale.values() else ""
            runs = " ".join(f"{shlex.quote(str(folder.path / 'runs'))}/{one}" for one in _run_patterns(folder, stale))
            raise ExperimentError(
                f"{names} has changed since {folder.path} was begun: restore it{copy}, use `experiment run FILE -o "
                f"NEW`, or repeat only the affected runs after `rm -r {runs}`"
            )

    def record(self, plan: RunPlan) -> None:
        """Record the code of a run that is about to play a round."""
        folder = self._folder
        if folder.experiment.rules:
            write_durably(folder.path / RULES_COPY, self._rules.source)
            self._copy_imports()
            folder.save_metadata(rules_sha256=self._rules.digest)
        if packages := self._packages(plan):
            folder.save_metadata(method_packages=folder.metadata().get("method_packages", {}) | packages)
        if lines := self._lines(plan):
            folder.run(plan).path.mkdir(parents=True, exist_ok=True)
            write_durably(folder.run(plan).path / PIN_FILE, "".join(f"{line}\n" for line in lines).encode())

    def _copy_imports(self) -> None:
        rules, top = self._rules, self._folder.path / IMPORTS_COPY
        files = {Path(self._folder.experiment.rules).name: rules.source, **rules.imported} if rules.imported else {}
        for path in list(top.rglob("*.py")):
            if path.relative_to(top).as_posix() not in files:
                path.unlink()
        for name, content in files.items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            write_durably(top / name, content)

    def _lines(self, plan: RunPlan) -> list[str]:
        attack, rules = plan.attack or self._folder.experiment.attack, self._rules
        lines = [f"{digest}  the package {name}" for name, digest in self._packages(plan).items()]
        if plan.entry.name in rules.methods or (attack and attack.share and attack.name in rules.attacks):
            lines.append(f"{rules.digest}  {self._folder.experiment.rules}")
        return lines

    def _packages(self, plan: RunPlan) -> dict[str, str]:
        from bflnode.fl.methods.method import MethodError
        from bflnode.fl.methods.registry import method_class

        try:
            method = method_class(plan.entry.name, self._rules.methods)
        except MethodError:  # a removed method differs from its record; elsewhere `checked_methods` refuses it
            return {}
        bases = (base for base in method.__mro__ if not base.__module__.startswith(RULE_MODULE_PREFIX))
        names = {base.__module__.partition(".")[0] for base in bases} - {"bflnode", *sys.stdlib_module_names}
        return self._package_digests(tuple(sorted(names)))


def _run_patterns(folder: ExperimentFolder, stale: Collection[RunPlan]) -> Iterator[str]:
    """Shell patterns for the stale runs: of a whole method, or else of a method under one attack."""
    for title in dict.fromkeys(plan.entry.title for plan in stale):
        attacks = dict.fromkeys(plan.attack for plan in stale if plan.entry.title == title)
        others = (plan for plan in folder.plans if plan.entry.title == title and plan.attack not in attacks)
        if any(folder.run(plan).state() for plan in others):
            yield from (f"{title}-alpha*[0-9]-{attack.label}-seed*" for attack in attacks if attack)
        else:
            yield f"{title}-alpha[0-9]*"


def _package_digests(names: tuple[str, ...]) -> dict[str, str]:
    """The SHA-256 of the Python files of each imported top-level package or module."""
    digests = {}
    for name in names:
        module, digest = sys.modules.get(name), sha256()
        files = [path for root in getattr(module, "__path__", ()) for path in sorted(Path(root).rglob("*.py"))]
        for path in filter(Path.is_file, files or [Path(getattr(module, "__file__", None) or "")]):
            digest.update(sha256(path.read_bytes()).digest())
        digests[name] = digest.hexdigest()
    return digests
