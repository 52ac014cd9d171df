"""A testnet that a program starts on its own data, and uses like a single node."""

import os
import shutil
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Self

from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema_text import read_schema
from bflnode.node.config.home import Home, expanded
from bflnode.node.membership.founding.sites import sites_in
from bflnode.node.support.wait_notices import print_to_stderr
from bflnode.node.task_profile import task_profile
from bflnode.node.tasks.publish import Draft
from bflnode.node.testnets import folder, processes
from bflnode.node.testnets.consortium import approve_code, approve_task, make_consortium
from bflnode.node.testnets.dataset_choice import recipe_dataset
from bflnode.node.testnets.one_dataset import trial_folder
from bflnode.node.testnets.recipe_failures import training_failure
from bflnode.node.testnets.run import launched
from bflnode.node.testnets.site_data import (
    Data,
    SiteDatasets,
    is_site_mapping,
    partition_dataset,
    random_split_note,
    read_sites,
    with_outcome,
)
from bflnode.node.workers.recipe_forks import forking_recipes
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.home_lock import running_pid

from .class_numbers import class_number_notes
from .delivery import await_baselines
from .errors import SettingsError, StudyError, translated
from .sites import SiteLoaders, Sites
from .study import Node
from .task import PublishedTask, Report
from .training import TrainingTask

DEFAULT_ALPHA = folder.TestnetOptions().alpha


class _DefaultSeed(int):
    """The default 0, which can be told from an explicit 0."""


_DEFAULT_SEED = _DefaultSeed()


class _AllSites(Sites):
    """The owner of a testnet acts for every site. Tasks and results refer to this object, which keeps the testnet."""

    baseline_switch = 'give start_testnet() config={"training": {"control": False}}'
    _approves_tasks = True

    def __init__(self, testnet: folder.Testnet, report: Report, stack: ExitStack, removal: ExitStack) -> None:
        """`stack` stops the nodes, and `removal` deletes a folder that has neither the user's data nor code."""
        super().__init__(testnet.homes[0], report)
        self.testnet = testnet
        self.dataset = ""
        """The `data` of the call of `train` that is under way."""
        self.stop = stack.close
        self._removal, ending = removal, ExitStack()
        ending.push(removal)
        ending.push(stack)
        weakref.finalize(self, ending.close)

    @property
    def homes(self) -> Mapping[str, Home]:
        return dict(zip(self.testnet.nodes, self.testnet.homes, strict=True))

    @property
    def defaults(self) -> Mapping[str, Any]:
        return {"participants": len(self.testnet.nodes)}

    def prepare(self, order: Draft, readable: tuple[Path, ...] = ()) -> None:
        if order.model.manifest.preprocessing:
            raise SettingsError(
                "these sites have imported their data without an encoder or an intensity range: leave that setting "
                "out, or use `bflnode testnet run`"
            )
        if order.settings is not None and order.settings.needs_code_approval:
            if self.testnet.directory.resolve().is_relative_to(Path(expanded(order.settings.recipe)).resolve()):
                raise SettingsError(
                    f"the recipe's folder contains {self.testnet.directory}, whose data and keys would become part of "
                    "the code: move the recipe into a folder of its own"
                )
            self._removal.pop_all()
            homes = self.task_homes(order.body.terms)
            datasets = {name: [recipe_dataset(home, order.body, self.dataset)] for name, home in homes.items()}
            without_data: dict[str, list[str]] = {name: [] for name in self._model_runners(order.body)}
            approve_code(self.testnet, expanded(order.settings.recipe), without_data | datasets, readable)
            if others := [name for name in without_data if name not in homes]:
                self._report(f"To check and export models, the code is approved without data at {', '.join(others)}.")
            if self.home.load_testnet_seed() and order.model.manifest.module is None:
                self._report("`seed` does not apply to a recipe's own training loop, which may draw privacy noise.")
            for note in class_number_notes(order.model.manifest.recipe, homes):
                self._report(note)
        for home in self.testnet.homes:  # an approval reads these, possibly before the node has fetched them
            for content in filter(None, (order.manifest, order.schema, order.plan)):
                BlobStore(home.blobs, is_shared=True).put(content)

    def task_homes(self, terms: Terms | None, /) -> Mapping[str, Home]:
        named = terms.sites if terms else ()
        return {name: home for name, home in self.homes.items() if not named or home.load_account() in named}

    def _model_runners(self, task: TaskPublish) -> Sequence[str]:
        """The requester, which exports a task's models, and the validators if they need its code."""
        profile = task_profile(task.specification, task.terms)
        needs_validators = profile.valuation_needs_approval or profile.aggregation_needs_approval
        return self.testnet.nodes[: self.testnet.options.validators if needs_validators else 1]

    def approve(self, task: PublishedTask, _code: Path | None = None, /) -> None:
        for name, home in self.homes.items():
            if running_pid(home.root) is None:
                continue
            try:
                with translated():
                    approve_task(home, task.id, self._report, self.dataset)
            except StudyError as error:
                task.cancel()
                raise StudyError(f"task {task.name} was cancelled, because {name} cannot take part: {error}") from None
        task.is_approved = True

    def failures(self, task: str) -> dict[str, str]:
        found = {name: training_failure(home, task) for name, home in self.homes.items()}
        return {name: reason for name, reason in found.items() if reason}


class Testnet(Node):
    """Node processes on this machine. It publishes as its first site, and a task's sites approve it and its code.

    The nodes stop at the end of a `with` block, with `close()`, or when this process ends in any way.

    Attributes:
        directory: has a home for each site, with its data and models.
        nodes: each site's `Node`, by name.
    """

    __test__ = False  # pytest would collect it in a user's test module

    def __init__(self, sites: _AllSites, report: Report, loaders: SiteLoaders | None = None) -> None:
        super().__init__(sites.testnet.homes[0], report, sites)
        self._stop, self._loaders = sites.stop, loaders or SiteLoaders()
        self._all_sites = sites
        self.directory = sites.testnet.directory
        self.nodes = {name: Node(home, report) for name, home in sites.homes.items()}

    def train(self, model: str | Callable[[], Any] | None = None, *, data: str = "", **settings: Any) -> TrainingTask:
        """As `Node.train`. Any `DataLoader`s of the sites give the defaults of `batch_size` and `collate`."""
        settings |= self._loaders.task_settings(model, settings, self.report)
        self._all_sites.dataset = data
        try:
            with forking_recipes(processes.launcher_client(self._all_sites.testnet)):
                return super().train(model, data=data, **settings)
        finally:
            self._all_sites.dataset = ""

    def retrain(self, task: str | int, *, data: str = "", **settings: Any) -> TrainingTask:
        """As `Node.retrain`. Every site that has the dataset `data` trains on it."""
        self._all_sites.dataset = data
        try:
            with forking_recipes(processes.launcher_client(self._all_sites.testnet)):
                return super().retrain(task, data=data, **settings)
        finally:
            self._all_sites.dataset = ""

    def close(self) -> None:
        """Stop all nodes. Results stay readable, so their baselines finish first, unless you interrupt that."""
        with translated():
            try:
                while self._all_sites.returned_tasks:
                    await_baselines(self._all_sites, self._all_sites.returned_tasks.pop(), self.report)
            finally:
                self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        if exception and exception[0] is not None:  # an error or an interrupt does not wait
            self._all_sites.returned_tasks.clear()
        self.close()

    def __repr__(self) -> str:
        return f"Testnet {self.directory}: {', '.join(self.nodes)}"


def start_testnet(
    data: Data | None = None,
    sites: int | str | os.PathLike[str] | Mapping[str, Data] | list[Data] = 4,
    *,
    alpha: float | None = None,
    seed: int = _DEFAULT_SEED,
    outcome: str | Sequence[str] | None = None,
    dictionary: str | Path | None = None,
    unit: str = "",
    config: Mapping[str, Any] | None = None,
    directory: str | Path | None = None,
    report: Callable[[str], object] = print_to_stderr,
) -> Testnet:
    """Start a node for each site, without a task.

    Args:
        data: a dataset to partition: arrays, tensors or pandas objects, alone, in a dict, or in a tuple such as
            (inputs, targets); a torch `Dataset` or `DataLoader`; an image folder, an .npz file, or "digits". Objects
            may come as (train, test) or {"train": ..., "test": ...}; otherwise a random fifth becomes test data.
        sites: the number of parts. Without `data`: each site's dataset in a dict, a list or a folder.
        alpha: the Dirichlet concentration of the partition's label skew, 0.5 by default; 0 partitions evenly.
        seed: the random seed of the partition and the train/test split. If it is given, training is repeatable
            too, except with differential privacy or a recipe's own training loop.
        outcome: the target column or columns, if each dataset is one DataFrame.
        dictionary: the file of the tables' data dictionary.
        unit: the column or key that identifies a person, whose samples then stay on one side of the split. By
            default a table's or DataFrame's column with a name such as `patient_id`; "none" if no column does.
        config: settings of every node by section, such as `{"training": {"sandbox": True}}`. There,
            `"control": False` turns off the local-only baselines, a large part of a long task's CPU time.
        directory: a new folder in which the homes are kept; by default NAME-trial in the working directory. Only
            with built-in data and models is that deleted, once the testnet and its results are no longer used.
        report: as for `connect`.

    Raises:
        SettingsError: the data or an argument cannot be used.
        StudyError: the folder is in use, `config` is invalid, or a node does not start.
    """
    if type(seed) not in (int, _DefaultSeed) or seed < 0:
        raise SettingsError(f"seed is {seed!r}: give a whole number from 0 on")
    with translated(), ExitStack() as unfinished, ExitStack() as stack:
        schema = None if dictionary is None else read_schema(expanded(dictionary))
        datasets, sources = _datasets(data, sites, alpha, seed, TableOptions(schema=schema, unit=unit), outcome)
        is_built_in = isinstance(data, str) and data == "digits"
        inputs = [expanded(Path(one)) for one in (data, sites) if isinstance(one, str | os.PathLike)]
        root = expanded(directory or unfinished.enter_context(trial_folder(inputs))).absolute()
        if root.is_dir() and any(entry.name != folder.RUN_FOLDER for entry in root.iterdir()):
            raise StudyError(f"{root} is not empty: remove it, or give another `directory` or none")
        report(f"Starting {len(datasets)} nodes in {root}")
        if not (directory or is_built_in):
            report("That folder keeps the models and a copy of the data until you delete it.")
        if note := random_split_note(datasets, sources):
            report(note)
        make = partial(make_consortium, root, datasets, config or {}, report, None if seed is _DEFAULT_SEED else seed)
        testnet, _ = stack.enter_context(launched(root, make))
        processes.up(testnet)
        loaders = SiteLoaders.of(datasets, sources)
        removal = ExitStack()
        if is_built_in and not directory:
            removal.callback(shutil.rmtree, root, ignore_errors=True)
        all_sites = _AllSites(testnet, report, stack.pop_all(), removal)
        all_sites._is_temporary = not directory and "p2p" not in (config or {})  # which may give it an address
        return Testnet(all_sites, report, loaders)


def _datasets(
    data: Data | None,
    sites: object,
    alpha: float | None,
    seed: int,
    table: TableOptions,
    outcome: str | Sequence[str] | None,
) -> tuple[SiteDatasets, Mapping[str, Data]]:
    """Each site's dataset, and the data that it was read from."""
    if outcome is not None and table.schema is not None:
        raise SettingsError("with a `dictionary`, each task names its own outcome: give `outcome` to train()")
    if isinstance(sites, list):
        sites = {f"node{index}": one for index, one in enumerate(sites)}
    if data is not None and not is_site_mapping(data) and isinstance(sites, int):
        if table.schema is not None:
            raise SettingsError("a table cannot be partitioned: give a table for each site in `sites`")
        skew = DEFAULT_ALPHA if alpha is None else alpha
        whole, is_chosen = with_outcome(data, outcome), alpha is not None
        parts = partition_dataset(whole, sites, skew, seed, is_chosen=is_chosen, unit=table.unit)
        return parts, dict.fromkeys(parts, whole)
    if data is not None or not isinstance(sites, str | os.PathLike | Mapping):
        raise SettingsError('give a dataset and a number of sites, or only sites={"north": DATA, ...} or sites=FOLDER')
    if alpha is not None:
        raise SettingsError("`alpha` partitions one dataset, but these sites have their own: leave it out")
    if not isinstance(sites, Mapping):
        sites = {site.name: site.path.absolute() for site in sites_in(expanded(Path(sites)))}
    sources = {name: with_outcome(one, outcome) for name, one in sites.items()}
    return read_sites(sources, table, seed), {str(name): one for name, one in sources.items()}
