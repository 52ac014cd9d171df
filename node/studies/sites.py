"""The sites for which a program acts, and the task settings that follow from them."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any, Self

from bflnode.consensus.chain.terms import Terms
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.sample_trees import LoaderForm
from bflnode.fl.data.samples import Shard
from bflnode.fl.loaders.own_split import own_split
from bflnode.fl.loaders.torch_datasets import is_loader
from bflnode.node.api.pending.wait import BASELINE_SETTING
from bflnode.node.config.account_labels import account_label
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home
from bflnode.node.tasks.publish import Draft
from bflnode.node.testnets.site_data import Data, SiteDatasets

from .capture.recipe_values import is_equal
from .errors import SettingsError
from .own_code import LoaderCollate
from .task import PublishedTask, Report


class Sites:
    """On a real network, this is the program's own site, and owners give all approvals. A testnet overrides that."""

    baseline_switch = BASELINE_SETTING
    """How the user turns local-only baselines off."""

    _approves_tasks = False
    """Whether `approve` makes the sites take part."""

    _is_temporary = False
    """Whether the chain never leaves this machine, and its folder is not one that the user has named."""

    def __init__(self, home: Home, report: Report) -> None:
        self.home, self._report = home, report
        self.returned_tasks: set[str] = set()
        """The tasks whose results the program has. Their local-only baselines may still be training."""

    @property
    def homes(self) -> Mapping[str, Home]:
        """The homes whose metrics and personalised models can be read, by name."""
        return {account_label(account_text(self.home.load_account()), known_names(self.home)): self.home}

    def task_homes(self, _terms: Terms | None, /) -> Mapping[str, Home]:
        """The `homes` whose data a task with these terms concerns. A testnet omits those that it leaves out."""
        return self.homes

    @property
    def defaults(self) -> Mapping[str, Any]:
        """The task settings that follow from these sites."""
        return {}

    def prepare(self, order: Draft, readable: tuple[Path, ...] = ()) -> None:  # noqa: ARG002 - for subclasses
        """Called before a task is published, with the paths that its recipe may read in the sandbox."""
        if readable:
            paths = ", ".join(map(str, readable))
            self._report(f"Each site needs its own copy of {paths}, and names it with `recipe add --sandbox-read`.")

    def approve(self, task: PublishedTask, code: Path | None = None, /) -> None:
        """Called for a task that was published or reused, with the folder of its recipe."""
        if code is not None and task.status in ("proposed", "registration"):
            self._report(f"Send {code} to the sites: each approves it with `bflnode recipe add FOLDER --data NAME`.")

    def failures(self, _task: str, /) -> dict[str, str]:
        """The reason of each site that cannot train, as far as only this program could remedy it."""
        return {}


@dataclass(frozen=True, slots=True)
class SiteLoaders:
    """The `DataLoader`s that a notebook gave to its testnet, which apply to each training task.

    A site stores its loader's batch size, `drop_last` and sampler. The `collate_fn` is code, and goes into the recipe.

    Attributes:
        forms: the settings of the training loaders.
        collates: the `collate_fn` of each training or test loader; None for the default.
    """

    forms: tuple[LoaderForm, ...] = ()
    collates: tuple[Callable[..., Any] | None, ...] = ()

    @classmethod
    def of(cls, datasets: SiteDatasets, sources: Mapping[str, Data]) -> Self:
        """From the sites' datasets, and the data that they were read from."""
        stored = (one.train.form for one in datasets.values() if isinstance(one, Shard))
        forms = tuple(form.train_loader for form in stored if form and form.train_loader)
        parts = (part for source in sources.values() for part in own_split(source) or (source,))
        return cls(forms, tuple(map(_collate, filter(is_loader, parts))))

    def task_settings(self, model: object, given: Mapping[str, Any], report: Report) -> dict[str, Any]:
        """The arguments of `Node.train` that follow from the loaders. Reports the settings that have no effect.

        Raises:
            SettingsError: the loaders differ in their `collate_fn`, and the call does not choose one.
        """
        if not self.collates:
            return {}
        given = {key: value for key, value in given.items() if value is not None}
        folder = given.get("recipe")
        is_own_model = callable(model) or folder is not None
        training = given.get("training")
        chosen = given.get("batch_size", training.get("batch_size") if isinstance(training, Mapping) else None)
        sizes = sorted({form.batch_size for form in self.forms})
        if "load_data" in given:
            report("Warning: `load_data` replaces the sites' DataLoaders, whose settings therefore do not apply.")
            return {}
        if not is_own_model and (unused := list(self._beyond_built_in(has_own_size=chosen is not None))):
            report(f"Warning: a built-in model draws its own batches, without the DataLoaders' {', '.join(unused)}.")
        if is_own_model and "train" not in given and chosen is not None and sizes not in ([], [chosen]):
            raise SettingsError(f"the sites' DataLoaders have the batch size {sizes[0]}: leave out `batch_size`")
        if folder is not None and any(self.collates):
            report("Warning: the DataLoaders' collate_fn does not reach a recipe's folder: define `collate` there.")
        settings: dict[str, Any] = {}
        if sizes and chosen is None and "train" not in given:
            settings["batch_size"] = sizes[0]
        key = "collate_fn" if "collate_fn" in given else "collate"
        if callable(model) and (collate := given.get(key) or self._common_collate()):
            settings[key] = LoaderCollate(collate)
        return settings

    def _beyond_built_in(self, *, has_own_size: bool) -> Iterator[str]:
        traits = {
            "batch_size": has_own_size or len({form.batch_size for form in self.forms}) > 1,
            "shuffle=False": any(not form.shuffles for form in self.forms),
            "sampler": any(one.has_weights or one.has_replacement or one.draws_per_sample != 1 for one in self.forms),
            "drop_last": any(form.drop_last for form in self.forms),
            "collate_fn": any(self.collates),
        }
        return (name for name, is_set in traits.items() if is_set)

    def _common_collate(self) -> Callable[..., Any] | None:
        first = self.collates[0]
        if not all(_is_same_function(first, other) for other in self.collates):
            raise SettingsError("the DataLoaders differ in their collate_fn: give the one for all of them as `collate`")
        return first


def _collate(loader: Any) -> Callable[..., Any] | None:
    from bflnode.fl.data.user_loaders import own_collate  # imports torch

    return own_collate(loader)


def _is_same_function(first: Any, second: Any) -> bool:
    """A loop over the sites makes a new lambda, partial or collator object for each."""
    return first == second or is_equal(_definition(first), _definition(second))


def _definition(function: Any) -> Any:
    if isinstance(function, partial):
        return [_definition(function.func), function.args, function.keywords]
    if isinstance(function, FunctionType):
        cells = [cell.cell_contents for cell in function.__closure__ or ()]
        return [id(function.__code__), function.__defaults__, function.__kwdefaults__, cells]
    return function
