"""A node's home, a study on a data dictionary, and plans of analyses."""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Generic, TypeVar

from bflnode.fl.formulas.plans.building import build_plan
from bflnode.fl.formulas.plans.keys import ANALYSIS_KEYS
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.actions.schema_version import with_home_version
from bflnode.node.actions.task_defaults import DEFAULT_REWARD, default_dictionary
from bflnode.node.config.default_home import DEFAULT_HOME
from bflnode.node.config.home import Home, expanded
from bflnode.node.ingest.recipes import shared_trials
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.wait_notices import print_to_stderr
from bflnode.node.tasks.task_file import merge_settings, setting_schemas

from .errors import SettingsError, StudyError, translated
from .own_code import CODE_KEYS, KEY_ADVICE, RECIPE_FUNCTIONS, SPELLINGS
from .publication import Quote, Request
from .repeats.training_identity import with_identity
from .retraining import retraining_request
from .sites import Sites
from .task import AnalysisTask, Report
from .task_references import TaskReferences
from .training import TrainingTask
from .training_request import SAMPLE_KEYS, SHORTHANDS, TrainingRequest, sample_names, training_call, training_settings

_RESERVED = ("name", "schema", "analysis", "analyses", "evaluate")
"""Keys of a task file that the classes set themselves."""

_TRAINING_KEYS = ("name", "schema", "outcome", "event", "columns")
"""Keys of a training task that a study sets itself, or takes for each analysis."""

Added = TypeVar("Added")


class _Analyses(ABC, Generic[Added]):
    """The kinds of analysis. `settings` are keys of a task file, such as `subset`, `by` or `errors`."""

    def describe(self, columns: Sequence[str] | None = None, **settings: Any) -> Added:
        """Descriptive statistics of `columns`, by default all: Table 1 with `by`, and survival curves with `time`."""
        return self._add("describe", {"columns": columns, **settings})

    def linear(self, formula: str, **settings: Any) -> Added:
        """Linear regression, such as `"weight ~ arm + age"`."""
        return self._add("linear", {"formula": formula, **settings})

    def logistic(self, formula: str, **settings: Any) -> Added:
        """Logistic regression, such as `"status == dead ~ arm + age"`."""
        return self._add("logistic", {"formula": formula, **settings})

    def poisson(self, formula: str, **settings: Any) -> Added:
        """Poisson regression, such as `"seizures ~ arm"` with `offset="log(weeks)"`."""
        return self._add("poisson", {"formula": formula, **settings})

    def cox(self, formula: str, **settings: Any) -> Added:
        """Cox regression, such as `"Surv(days, status == dead) ~ arm * sex"`."""
        return self._add("cox", {"formula": formula, **settings})

    @abstractmethod
    def _add(self, kind: str, settings: Mapping[str, Any]) -> Added: ...


class Plan(_Analyses["Plan"]):
    """Analyses that will share one task, one approval and one proof. Adding one checks it, and returns the plan.

    An analysis replaces an earlier one with the same `name`, and an equal one is not added again, so that a notebook's
    cell can run twice.
    """

    def __init__(self, study: "Study", name: str, settings: Mapping[str, Any]) -> None:
        self._study, self._name, self._settings = study, name, settings
        self._analyses: list[dict[str, Any]] = []

    def _add(self, kind: str, settings: Mapping[str, Any]) -> "Plan":
        _require_keys(settings, _analysis_keys(), "an analysis", {*_task_keys()}, "plan() or study()")
        added = {"analysis": kind, **_plain(settings)}
        alone = {key: value for key, value in added.items() if key != "weights" or not isinstance(value, Mapping)}
        with translated():
            build_plan([alone], self._study.dictionary)
        names = [one.get("name") for one in self._analyses]
        if "name" in added and added["name"] in names:
            self._analyses[names.index(added["name"])] = added
        elif added not in self._analyses:
            self._analyses.append(added)
        return self

    def dry_run(self) -> Quote:
        """The cost and the conditions of publishing the plan now. Nothing is sent, and the node may be stopped."""
        return self._request().quote()

    def publish(self) -> AnalysisTask:
        """Publish the plan and pay for it, unless this home has published the same analyses under the same name."""
        return self._request().publish()

    def _request(self) -> Request:
        if not self._analyses:
            raise SettingsError("the plan is empty: add an analysis, such as plan.describe()")
        (first, *others), study = self._analyses, self._study
        analyses = {"analyses": self._analyses} if others or "name" in first else first
        settings = _with_defaults(study.node.sites, self._settings)
        table = {**settings, **analyses, "schema": study.dictionary, "name": self._name or study.name}
        node, registered = study.node, study._table
        return Request(node.home, table, node.report, is_named=bool(self._name), sites=node.sites, _table=registered)

    def __repr__(self) -> str:
        lines = (", ".join(f"{key}={value!r}" for key, value in one.items()) for one in self._analyses)
        return "\n  ".join([f"Plan {self._name or self._study.name}", *lines])


class Study(_Analyses[AnalysisTask]):
    """Analyses of tables with one data dictionary. Each method for an analysis publishes a task of its own.

    These methods also take a task's settings, such as `epsilon`, and their `name` is the task's.
    """

    def __init__(self, node: "Node", name: str, dictionary: Schema, settings: Mapping[str, Any]) -> None:
        self.node, self.name, self.dictionary = node, name, dictionary
        with translated():
            store = DatasetStore.of(node.home)
            self._table = name if store.names()[1:] and name in store.table_names() else ""
        self._settings = {"reward": DEFAULT_REWARD, **_task_settings(settings)}

    def plan(self, name: str = "", **settings: Any) -> Plan:
        """An empty plan. `name` is its task's; by default, the study's name and a hash of the analyses."""
        return Plan(self, name, merge_settings(self._settings, _task_settings(settings)))

    def _add(self, kind: str, settings: Mapping[str, Any]) -> AnalysisTask:
        _require_keys(settings, [*_analysis_keys(), *_task_keys()], "an analysis or a task")
        own = {key: value for key, value in settings.items() if key in ANALYSIS_KEYS and key != "name"}
        shared = {key: value for key, value in settings.items() if key not in ANALYSIS_KEYS}
        return self.plan(settings.get("name") or "", **shared)._add(kind, own).publish()

    def __repr__(self) -> str:
        return f"Study {self.name}: {', '.join(column.name for column in self.dictionary.columns)}"


class Node:
    """A node's home. It is opened for each call only, so the node may start and stop meanwhile."""

    def __init__(self, home: Home, report: Report, sites: Sites | None = None) -> None:
        self.home, self.report, self.sites = home, report, sites or Sites(home, report)
        self._references = TaskReferences(home, report)

    def train(self, model: str | Callable[[], Any] | None = None, *, data: str = "", **settings: Any) -> TrainingTask:
        """Publish a training task and pay for it, unless an earlier call had the same arguments.

        Args:
            model: a built-in architecture such as "cnn", your `torch.nn.Module` class, or a function that builds the
                module. By default, the settings or the dataset choose a built-in one.
            data: this home's dataset that gives the input shape and the classes, and that this site trains on. In a
                testnet, every site that has a dataset of this name trains on it.
            settings: keys of a task file, such as `rounds`, `outcome` or `recipe`; `epochs`, `batch_size` and
                `learning_rate`; and for your own model, a recipe's `load_data`, `loss`, `collate`, `step`,
                `optimiser`, `evaluate`, `head` and `input_shape`. `train` is your own training loop: a function of
                (model, data, config) that trains the model in place for one round, optionally with `get_weights` and
                `set_weights`. `send_frozen` names the frozen tensors or submodules that training changes, such as an
                EMA, and that sites therefore send. `include` names large variables that may be copied
                into the recipe. `probe` and `validation` also take a pair (inputs, labels). `sandbox_read` is a path or
                a list of paths, as for `recipe add`, and applies to this home or to all sites of a testnet.
                `initial` is a model file, or a task as for `training`.

        Raises:
            SettingsError: a setting is invalid, or the model cannot be built. Nothing was published.
            PublicationError: the chain refuses the task.
        """
        for spelling, key in SPELLINGS.items():
            if spelling in settings and key in settings:
                raise SettingsError(f"`{spelling}` is another name of `{key}`: give only one of them")
        settings = {SPELLINGS.get(key, key): one for key, one in settings.items()}
        known = [*_task_keys(), *_TRAINING_KEYS, *SHORTHANDS, *CODE_KEYS, "sandbox_read"]
        _require_keys(settings, known, "a training task", {*ANALYSIS_KEYS}, "an analysis of study()")
        given = {
            key: one
            if key in RECIPE_FUNCTIONS or (key in SAMPLE_KEYS and isinstance(one, tuple | list))
            else _plain(one)
            for key, one in settings.items()
            if one is not None
        }
        if type(given.get("initial")) is int:
            given["initial"] = str(given["initial"])
        initial_task = self._references.initial_task(given.get("initial"))
        resolved = {"initial": initial_task} if initial_task else {}
        is_named = bool(settings.get("name"))
        with shared_trials(), TemporaryDirectory(prefix="bflnode-") as scratch:
            with translated():
                chosen = {**_with_defaults(self.sites, given), **resolved}
                table, site = training_settings(self.home, model, data, chosen, self.report, scratch=Path(scratch))
            table |= {key: given[key] for key in resolved}  # earlier calls are recognised by the name as it was given
            names = sample_names(self.home, table, Path(scratch))
            resolved |= {key: table[key] for key in names}
            table |= names
            call = training_call(model, data, given, table)
            with translated():
                call = with_identity(
                    call, self.home, model, given | {"initial": initial_task} if initial_task else given, table
                )
            request = TrainingRequest(
                self.home, table, self.report, is_named, self.sites, site, call, resolved=resolved
            )
            found, code = request.task_and_code()
        self._references.remember(found)
        task = TrainingTask(self.sites, found, self.report, code)
        self.sites.approve(task, task.code)
        return task

    def retrain(self, task: str | int, *, data: str = "", **settings: Any) -> TrainingTask:
        """Publish a training task with the settings and schema of any member's earlier one, and pay for it.

        Repeating the call returns the same task, and pays nothing. To train once more, give another `name`.

        Args:
            task: the earlier task, as for `training`.
            data: this home's dataset that this site trains on.
            settings: keys of a task file that replace the earlier task's, such as `sites`, `epsilon` or `epochs`. Files
                are not copied: give `probe`, `validation`, `initial` or `recipe` again as a path.

        Raises:
            SettingsError: a setting is invalid, or a file is missing. Nothing was published.
            PublicationError: the chain refuses the task.
        """
        known = [*_task_keys(), "name", "schema", *SHORTHANDS]
        _require_keys(settings, known, "a retrained task", {*CODE_KEYS, *ANALYSIS_KEYS}, "train() or study()")
        given = _plain(settings)
        if type(given.get("initial")) is int:
            given["initial"] = str(given["initial"])
        earlier = self._references.find(str(task))
        if not earlier["has_model"]:
            raise StudyError(
                f"task {earlier['name']} is an analysis: use study(), or `bflnode task publish {earlier['number']}`"
            )
        with shared_trials():
            request = retraining_request(
                self.home, earlier, str(task), given, data=data, sites=self.sites, report=self.report
            )
            found = request.find_or_send()
        self._references.remember(found)
        published = TrainingTask(self.sites, found, self.report, _optional_path(given.get("recipe")))
        self.sites.approve(published, published.code)
        return published

    def training(self, reference: str | int, recipe: str | Path | None = None) -> TrainingTask:
        """Any member's training task, by its name, number or id prefix.

        A name that several tasks have means the one that this object's `train` last returned, or else the newest.
        `recipe` is the folder of its own model, which `model()` needs unless this home has approved that code.
        """
        found = self._references.find(str(reference))
        if not found["has_model"]:
            raise StudyError(f"task {found['name']} is an analysis: use task({found['number']})")
        return TrainingTask(self.sites, found, self.report, _optional_path(recipe))

    def study(self, name: str, dictionary: str | Path | Mapping[str, Any] | None = None, **settings: Any) -> Study:
        """A study. Nothing is published yet.

        Args:
            name: begins the default names of its tasks. If a registered table has this name, this site uses it.
            dictionary: the file of a data dictionary or a schema, or its content. By default, the dictionary of this
                home's registered table: of the one called `name`, or else of the only one.
            settings: keys of a task file for all its tasks, such as `reward`, `participants` or `epsilon`.

        Raises:
            SettingsError: the dictionary cannot be found or read, or a key is unknown.
        """
        with translated():
            if dictionary is None:
                schema = self._registered_dictionary(name)
            elif isinstance(dictionary, Mapping):
                schema = Schema.from_document(dictionary.get("schema", dictionary))
            else:
                schema = read_schema(expanded(dictionary))
            schema = with_home_version(self.home, schema)
        return Study(self, name, schema, settings)

    def task(self, reference: str | int) -> AnalysisTask:
        """Any member's analysis, by its name, number or id prefix; raises `StudyError` if there is none."""
        found = self._references.find(str(reference), is_training=False)
        if found["has_model"]:
            raise StudyError(f"task {found['name']} trains a model: use training({found['number']})")
        return AnalysisTask(self.home, found, self.report)

    def tasks(self) -> list[AnalysisTask]:
        """All analyses on the chain, oldest first."""
        with translated(), open_reader(self.home) as reader:
            return [AnalysisTask(self.home, one, self.report) for one in reader.tasks() if not one["has_model"]]

    def _registered_dictionary(self, name: str) -> Schema:
        advice = ", or name the study after a table" if DatasetStore.of(self.home).table_names() else ""
        return default_dictionary(self.home, name, f'give dictionary="FILE.toml"{advice}')

    def __repr__(self) -> str:
        return f"Node {self.home.root}"


def connect(home: str | Path | None = None, *, report: Callable[[str], object] = print_to_stderr) -> Node:
    """A node's home, running or stopped. Publishing needs it running.

    Args:
        home: its folder; by default BFLNODE_HOME, or else ~/.bflnode.
        report: receives each line about costs, progress and failures; by default they go to standard error.

    Raises:
        StudyError: the folder is not an initialised home.
    """
    if str(home).startswith(("http://", "https://")):
        raise StudyError("studies need the node's keys and files: give its home folder instead of a URL")
    with translated():
        folder = expanded(home or os.environ.get("BFLNODE_HOME") or DEFAULT_HOME)
        return Node(Home(folder.absolute()).require(), report)


def _with_defaults(sites: Sites, settings: Mapping[str, Any]) -> dict[str, Any]:
    """A testnet expects all its sites, unless the task names some."""
    return {**({} if settings.get("sites") else sites.defaults), **settings}


def _optional_path(path: str | Path | None) -> Path | None:
    return None if path is None else expanded(path).absolute()


def _analysis_keys() -> list[str]:
    return [key for key in ANALYSIS_KEYS if key != "analysis"]


def _task_keys() -> list[str]:
    keys = dict.fromkeys(key.partition(".")[0] for key in setting_schemas())
    return [key for key in keys if key == "complete_rows" or key not in (*ANALYSIS_KEYS, *_RESERVED)]


def _task_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    _require_keys(settings, _task_keys(), "a task", {*_analysis_keys()}, "each analysis")
    if isinstance(settings.get("times"), list | tuple):
        raise SettingsError("`times` has a task's deadlines: give the times of survival curves as `report_times`")
    return dict(_plain(settings))


def _require_keys(
    settings: Mapping[str, Any], known: Sequence[str], subject: str, others: set[str] | None = None, place: str = ""
) -> None:
    """Refuse an unknown key; `others` belong in `place`."""
    for key in (key for key in settings if key not in known):
        if key in (others or ()):
            advice = f"give it to {place}"
        elif key in KEY_ADVICE and "loss" in known:
            advice = KEY_ADVICE[key]
        elif key == "dry_run":
            advice = (
                "use `bflnode task publish --dry-run`" if "loss" in known else "write study.plan().cox(...).dry_run()"
            )
        else:
            close = get_close_matches(key, known, 1)
            advice = f"did you mean `{close[0]}`?" if close else "see the keys of a task file in the manual"
        raise SettingsError(f"`{key}` is not a setting of {subject}: {advice}")


def _plain(value: Any) -> Any:
    """A copy with the types of TOML: lists for ranges and arrays, Python's numbers for NumPy's, and no None."""
    if isinstance(value, Mapping):
        return {key: _plain(inner) for key, inner in value.items() if inner is not None}
    if isinstance(value, list | tuple | range):
        return [_plain(inner) for inner in value]
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    return value.tolist() if hasattr(value, "tolist") else value
