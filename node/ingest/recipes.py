"""The recipes that a home's owner has approved.

HOME/data/recipes/ID/code/            the approved files
HOME/data/recipes/ID/approval.json    for which datasets and requesters
HOME/data/recipes/ID/is_built         true or false, once `add` has tried to build its model
HOME/data/recipes/ID/state/RUN/       files that the recipe keeps between rounds, per task and dataset version
HOME/data/recipes/ID/logs/RUN.log     its output, which may contain records
"""

import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from time import monotonic
from typing import TypeVar

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId
from bflnode.fl.data.manifest import ID_DIGITS, RECIPE_PREFIX, recipe_architecture
from bflnode.fl.data.recipe_settings import Values
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.recipes.declaration import logged_alerts
from bflnode.fl.recipes.folder import (
    hash_mismatch,
    is_flower,
    is_source,
    recipe_digest,
    recipe_files,
    recipe_name,
    unselected_files,
)
from bflnode.fl.recipes.installation import Installation, RecipeConfig, RecipeError, Sandbox
from bflnode.fl.recipes.learner import build_model, count_samples, stop_processes, trial
from bflnode.fl.recipes.own_model import class_counts
from bflnode.fl.recipes.process import interpreter
from bflnode.fl.recipes.runner.channel import Fault
from bflnode.fl.recipes.sandbox import require_sandbox
from bflnode.fl.recipes.settings import declared_settings, resolve_settings
from bflnode.fl.recipes.state import recorded_model_size
from bflnode.fl.tensors.sketch import OTHER_FROZEN_WEIGHTS
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home
from bflnode.node.config.settings import load_configuration, shard_path
from bflnode.node.config.testnet_file import is_trusted_draft
from bflnode.node.support.private_files import make_private_folder
from bflnode.storage.durable import is_present, matching_paths, sync_folder, sync_tree, write_durably
from bflnode.storage.errors import disk_errors

from .datasets import SUFFIX, recipe_input, summary
from .recipe_sandbox import ModelBuildError, home_sandbox, uses_sandbox
from .source_files import source_files

NodeConfig = Mapping[str, bool | int | float | str]

_idle_trials: ContextVar[dict[object, tuple[ExitStack, Installation]] | None] = ContextVar("idle_trials", default=None)
"""Within `shared_trials`: each installation that awaits its next trial, and the stack that removes it."""

RECOUNT_S = 120.0
"""A node reconsiders a task every few seconds, but repeats a recipe's failed call only so often, or after a repair."""

_failed_counts: dict[tuple[Installation, int], tuple[float, str]] = {}

_APPROVAL = "approval.json"
_IS_BUILT = "is_built"
_ARCHITECTURE = re.compile(rf"{RECIPE_PREFIX}([0-9a-f]{{{ID_DIGITS}}})")


Result = TypeVar("Result")


class RecipeFailedError(DatasetError):
    """An approved recipe fails at this site before the site has registered."""


class UnapprovedRecipeError(DatasetError):
    """The home lacks the recipe, or has not approved it for this use. Restrictions of an approval are other errors."""


class Approval(BaseModel):
    """The owner's decision on one recipe.

    Attributes:
        name: for people.
        digest: the hash of its files.
        python: its interpreter; empty for the node's own.
        datasets: those that it may read, each with its number of training samples; None where the node counts them.
        requesters: accounts whose tasks may run it; empty for any. The founding task always may.
        validates: whether it may evaluate other clients' models for Shapley pay.
        node_config: the site's settings for it.
        sandbox: whether it runs in the sandbox.
        readable: further paths that it can read there.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    digest: str = Field(pattern="^[0-9a-f]{64}$")
    python: str
    datasets: dict[str, int | None]
    requesters: tuple[str, ...]
    validates: bool
    node_config: NodeConfig
    sandbox: bool = False
    readable: tuple[str, ...] = ()

    @property
    def architecture_id(self) -> str:
        """The architecture id of its tasks."""
        return recipe_architecture(self.digest)

    @property
    def reach(self) -> str:
        """The recipe's access to the machine, for its owner."""
        if self.sandbox:
            paths = ", ".join(("its Python environment", "its state", *self.readable))
            return f"runs in the sandbox, without a network: it can read {paths} and one dataset at a time"
        wrapper = f", unless {self.python} confines it" if self.python else ""
        return f"runs with the node's rights: it can read the keys and all datasets, and use the network{wrapper}"


class RecipeStore:
    """The recipes of one home. Methods raise `DatasetError`, and `StorageError` if the disk fails."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._root = home.root.absolute() / "data" / "recipes"

    def add(
        self,
        folder: Path,
        datasets: Iterable[str] = (),
        requesters: Iterable[AccountId] | None = None,
        python: str | Path | None = None,
        validates: bool = False,
        *,
        node_config: NodeConfig | None = None,
        samples: int | None = None,
        expected: str = "",
        sandbox: bool | None = None,
        readable: Sequence[Path] = (),
        builds: bool = False,
        on_build_error: Callable[[ModelBuildError], None] | None = None,
    ) -> Approval:
        """Copy a recipe into the home and approve it.

        An earlier approval of the same files keeps its uses, and the settings that are not given. So adding a dataset
        never drops a sandbox or a restriction to some requesters. A new version, which has the same name, keeps the
        interpreter, the requesters and the sandbox, but no uses.

        Args:
            folder: the recipe.
            datasets: names of registered datasets.
            requesters: see `Approval`.
            python: see `Approval`.
            validates: see `Approval`.
            node_config: see `Approval`.
            samples: training samples per dataset. Without it, the recipe runs to count those of a folder dataset,
                and a Flower client always does.
            expected: the start of the hash that the files must have.
            sandbox: see `Approval`; by default as earlier approvals and `training.sandbox` say.
            readable: see `Approval`. These replace the earlier paths, and imply the sandbox.
            builds: whether the recipe, which is a recipe.py, must build its model first, with the default settings.
            on_build_error: receives a failure of that build, which then does not prevent the approval.

        Raises:
            ModelBuildError: the build failed, and there is no `on_build_error`.
            RecipeError: the folder is not the expected recipe, the sandbox is not available, or counting failed.
        """
        python = interpreter(python) if python else ""
        is_installed = folder.resolve().is_relative_to(self._root.resolve())
        inputs = {name: recipe_input(self.dataset_file(name)) for name in datasets}
        with disk_errors(self._root, "adding a recipe"):
            make_private_folder(self._root)
            with tempfile.TemporaryDirectory(dir=self._root, prefix=".adding-") as staging:
                code = Path(staging) / "code"
                digest = recipe_digest(folder, code, folder.resolve().parent.name if is_installed else expected)
                if not digest.startswith(expected):
                    raise RecipeError(
                        f"{folder} has the hash {digest}, not {expected}: {hash_mismatch(code, expected)}"
                    )
                if not unselected_files(code):  # such an old recipe is never passed on
                    self.require_no_dataset(folder)
                declared_settings(folder)  # a faulty declaration would fail every task
                earlier = _with_sandbox(self._earlier(folder, digest), sandbox, readable)
                python, node_config = python or earlier.python, {**earlier.node_config, **(node_config or {})}
                accounts = earlier.requesters if requesters is None else map(account_text, requesters)
                confined = self.sandbox(earlier)
                counts: dict[str, int | None] = {}
                is_built = None
                for name in list(inputs) or [""]:
                    with trial(code, python, node_config) as plain:
                        installation = replace(plain, sandbox=confined)
                        if builds and not counts:
                            is_built = self._build(installation, inputs.get(name), on_build_error)
                        if name:
                            counts[name] = samples or self._count(installation, name)
                approval = Approval(
                    name=earlier.name if is_installed else recipe_name(folder),
                    digest=digest,
                    python=python,
                    datasets={**earlier.datasets, **counts},
                    requesters=tuple(sorted(set(accounts))),
                    validates=validates or earlier.validates,
                    node_config=node_config,
                    sandbox=earlier.sandbox,
                    readable=earlier.readable,
                )
                self._install(code, approval, is_built)
        return approval

    @contextmanager
    def trial(
        self,
        folder: Path,
        python: str | Path | None = None,
        node_config: Mapping[str, object] | None = None,
        *,
        sandbox: bool | None = None,
        readable: Sequence[Path] = (),
    ) -> Iterator[Installation]:
        """A temporary installation of any folder, with the interpreter and sandbox that `add` would give it.

        The interpreter may be a wrapper that confines the code. Raises `RecipeError`.
        """
        with _shared_trial(folder, python, node_config) as plain:
            earlier = self._earlier(folder, plain.digest)
            chosen = _with_sandbox(earlier, sandbox, readable)
            yield replace(plain, python=plain.python or earlier.python, sandbox=self.sandbox(chosen))

    def sandbox(self, approval: Approval) -> Sandbox | None:
        """The sandbox of an approval, if it has one; raises `RecipeError` if that cannot start."""
        if not approval.sandbox:
            return None
        sandbox = home_sandbox(self._home, approval.readable)
        require_sandbox(sandbox)
        return sandbox

    def require_no_dataset(self, folder: Path) -> None:
        """Raise `RecipeError` if a recipe has files of a registered dataset, or those from which one was imported.

        The recipe's code may lie in a dataset's folder.
        """
        root = folder.resolve()
        registered = (FIRST, *(file.stem for file in matching_paths(self._home.data_sets, f"*{SUFFIX}")))
        sources = [source_files(self._home, name) for name in registered]
        places = [Path(path).resolve() for path in home_sandbox(self._home).datasets]
        places += [path for source in sources for path in source.paths]
        for name in recipe_files(folder):
            file = root / name
            is_inside = any(
                file.is_relative_to(place) and not (root.is_relative_to(place) and is_source(name)) for place in places
            )
            if is_inside or any(source.has_copy(file) for source in sources):
                raise RecipeError(
                    f"{folder / name} belongs to a registered dataset, and the recipe would pass it on: move the "
                    f"dataset out of {folder}, or list it in .gitignore and not under `files`"
                )

    def approvals(self) -> list[Approval]:
        """All approved recipes, by name."""
        found = [
            self._approval(RECIPE_PREFIX + path.parent.name) for path in matching_paths(self._root, f"*/{_APPROVAL}")
        ]
        return sorted(found, key=lambda approval: (approval.name, approval.digest))

    def earlier_versions(self, name: str, digest: str) -> list[Approval]:
        """The approved recipes with this name and another hash; the most recently approved one first."""
        found = (one for one in self.approvals() if one.name == name and one.digest != digest)
        return sorted(found, key=lambda one: -(self.place(one.architecture_id) / _APPROVAL).stat().st_mtime_ns)

    def remove(self, architecture_id: str) -> None:
        """Withdraw the approval, and delete the recipe's copy, state and logs."""
        place = self.place(architecture_id)
        with disk_errors(place, "removing a recipe"):
            (place / _APPROVAL).unlink()
            sync_folder(place)
            shutil.rmtree(place)

    def has_run(self, task: str) -> bool:
        """Whether a recipe of this home has a log for the task with this hexadecimal id."""
        return any(self._root.glob(f"*/logs/{task[:32]}-*.log"))

    def training_warnings(self, architecture_id: str, task_id: bytes) -> list[str]:
        """What this site's training of a task has logged about its result. The texts are for the owner only."""
        logs = sorted((self.place(architecture_id) / "logs").glob(f"{task_id.hex()[:32]}-*.log"))
        return list(dict.fromkeys(text for log in logs for text in logged_alerts(log)))

    def model_size(self, architecture_id: str, task_id: bytes) -> int | None:
        """The bytes of a task's whole model, with its frozen weights; None until this site's training has told."""
        return recorded_model_size(self.place(architecture_id) / "state", task_id.hex()[:32])

    def installation(
        self,
        architecture_id: str,
        task_id: bytes,
        requester: AccountId | None,
        dataset: str | None,
        settings: Values = (),
    ) -> Installation:
        """The recipe for a task, if the owner has approved this use.

        Args:
            architecture_id: the task's.
            task_id: separates the state and logs of tasks.
            requester: None for the founding task.
            dataset: its name; None for contribution evaluation on the task's validation set.
            settings: the task's, which the approved copy must allow.
        """
        option = "--validate" if dataset is None else f"--data {dataset}"
        approval = self._approval(architecture_id, option)
        if not (approval.validates if dataset is None else dataset in approval.datasets):
            use = "validation" if dataset is None else f"dataset {dataset}"
            raise _not_approved(architecture_id, option, f" for {use}")
        if requester is not None and approval.requesters and account_text(requester) not in approval.requesters:
            accounts = ",".join((*approval.requesters, account_text(requester)))
            refusal = _not_approved(architecture_id, f"{option} --requesters {accounts}", " for the requester")
            raise DatasetError(str(refusal))  # the owner's restriction, which no approval of a task lifts
        place, run = self.place(architecture_id), task_id.hex()[:32] + (f"-{dataset}" if dataset else ".validation")
        try:
            resolve_settings(place / "code", settings)
        except RecipeError as error:
            raise DatasetError(f"its settings are outside the approval, so ask its requester: {error}") from error
        try:
            sandbox = self.sandbox(approval)
        except RecipeError as error:
            raise DatasetError(str(error)) from error
        return Installation(
            str(place / "code"),
            approval.digest,
            approval.python,
            str(place / "state" / run),
            str(place / "logs" / f"{run}.log"),
            json.dumps(dict(approval.node_config)),
            json.dumps(dict(settings)),
            sandbox=sandbox,
        )

    def samples(self, architecture_id: str, dataset: str) -> int:
        """The number of training samples in an approved dataset, which weights this client in the average."""
        option = f"--data {dataset}"
        counts = self._approval(architecture_id, option).datasets
        if dataset not in counts:
            raise _not_approved(architecture_id, option, f" for dataset {dataset}")
        count = counts[dataset] or sum(summary(self.dataset_file(dataset)).histogram)
        if not count:
            raise _not_approved(architecture_id, option, f" for the folder that replaced dataset {dataset}")
        return count

    def class_counts(self, installation: Installation, dataset: Path) -> tuple[int, ...]:
        """Run an approved recipe's `load_data` on a task's file, and count the training samples of each class."""
        data = recipe_input(dataset)
        return self._run_once(installation, lambda: class_counts(installation, data, RecipeConfig(device="cpu")))

    def check_site(self, installation: Installation, dataset: Path) -> None:
        """Check a task's file and an optimiser step on it, as `add` does for a folder; raises `RecipeFailedError`."""
        if recipe_input(dataset) == dataset:
            self._run_once(installation, lambda: count_samples(installation, dataset, self._config()))

    def check_base_model(self, installation: Installation) -> None:
        """Build an approved recipe's model; raises `RecipeFailedError` unless it has the task's frozen tensors."""
        self._run_once(installation, lambda: build_model(installation, None, self._config()))

    def is_built(self, architecture_id: str) -> bool | None:
        """Whether the model has been built since `add` last tried that; None if it never has tried."""
        path = self.place(architecture_id) / _IS_BUILT
        with disk_errors(path, "reading a recipe's approval"), suppress(FileNotFoundError):
            return path.read_bytes() == b"true"
        return None

    def require_built(self, installation: Installation) -> None:
        """If `add` could not build a recipe's model, build it now; raises `RecipeFailedError` until that succeeds."""
        architecture_id = recipe_architecture(installation.digest)
        if self.is_built(architecture_id) is not False:
            return
        try:
            self.check_base_model(installation)
        except RecipeFailedError as error:
            raise RecipeFailedError(
                f"its recipe cannot build the model here: {str(error).rstrip('.')}. Repeat `bflnode recipe add`, "
                "which names any missing files"
            ) from error
        with disk_errors(self._root, "recording a recipe's build"):
            write_durably(self.place(architecture_id) / _IS_BUILT, b"true", mode=0o600)

    def _run_once(self, installation: Installation, run: Callable[[], Result]) -> Result:
        """Make a call whose process is not kept. Raises `RecipeFailedError`, also for a recent failure."""
        with disk_errors(self._root, "reading a recipe's approval"):
            attempt = installation, Path(installation.folder).with_name(_APPROVAL).stat().st_mtime_ns
        retry_s, reason = _failed_counts.get(attempt, (0.0, ""))
        if monotonic() < retry_s:
            raise RecipeFailedError(reason)
        try:
            return run()
        except RecipeError as error:
            reason = OTHER_FROZEN_WEIGHTS if error.fault is Fault.FROZEN else str(error)
            _failed_counts[attempt] = monotonic() + RECOUNT_S, reason
            raise RecipeFailedError(reason) from error
        finally:
            stop_processes(installation.log)

    def place(self, architecture_id: str) -> Path:
        """The folder for a recipe. The id comes from the network, so it is checked before it becomes a path."""
        match = _ARCHITECTURE.fullmatch(architecture_id)
        if match is None:
            raise DatasetError(f"{architecture_id!r} is not the id of a recipe")
        return self._root / match[1]

    def dataset_file(self, name: str) -> Path:
        """The file of a registered dataset."""
        path = self._home.data_sets / f"{name}{SUFFIX}"
        if name == FIRST:
            path = shard_path(self._home, load_configuration(self._home))
        if "/" in name or not path.is_file():
            raise DatasetError(f"there is no dataset {name!r}: register it with `bflnode data add`, and give its name")
        return path

    def _restore(self, architecture_id: str, approval: Approval | None) -> None:
        """Undo `add`, given the approval that the same files had before."""
        path = self.place(architecture_id) / _APPROVAL
        if approval is not None:
            with disk_errors(path, "restoring a recipe's approval"):
                write_durably(path, approval.model_dump_json(indent=2).encode(), mode=0o600)
        elif path.exists():
            self.remove(architecture_id)

    def _earlier(self, folder: Path, digest: str) -> Approval:
        """The approval of these files, or else one without uses that has the restrictions for new code.

        The author chooses the name. So a known name never lifts `training.sandbox`, and an unknown one, which may be a
        renamed version, gets the sandbox if any recipe has it. A testnet's captured code needs it only for the paths
        that an earlier version could read.
        """
        if is_present(self.place(recipe_architecture(digest)) / _APPROVAL):
            return self._approval(recipe_architecture(digest))
        name = recipe_name(folder)
        versions = self.earlier_versions(name, digest)[:1]
        if is_trusted_draft(self._home, folder):
            sandbox = any(one.readable for one in versions)
        else:
            is_inherited = any(one.sandbox for one in versions or self.approvals())
            sandbox = is_inherited or load_configuration(self._home).training.sandbox
        return Approval(
            name=name,
            digest=digest,
            python=versions[0].python if versions else "",
            datasets={},
            requesters=versions[0].requesters if versions else (),
            validates=False,
            node_config={},
            sandbox=sandbox,
            readable=versions[0].readable if versions else (),
        )

    def _build(
        self, installation: Installation, data: Path | None, on_error: Callable[[ModelBuildError], None] | None
    ) -> bool:
        try:
            build_model(installation, data, self._config())
        except RecipeError as error:
            failure = ModelBuildError(error, installation.sandbox)
            if on_error is None:
                raise failure from error
            on_error(failure)
            return False
        return True

    def _config(self) -> RecipeConfig:
        return RecipeConfig(device=load_configuration(self._home).training.device)

    def _count(self, installation: Installation, dataset: str) -> int | None:
        file = self.dataset_file(dataset)
        if (path := recipe_input(file)) == file and not is_flower(Path(installation.folder)):
            return None
        return count_samples(installation, path, self._config())

    def _install(self, code: Path, approval: Approval, is_built: bool | None) -> None:
        place = self.place(approval.architecture_id)
        place.mkdir(exist_ok=True)
        sync_tree(code)
        with suppress(FileNotFoundError):
            (place / "code").rename(code.with_name("replaced"))
        code.rename(place / "code")
        if is_built is not None:
            write_durably(place / _IS_BUILT, json.dumps(is_built).encode(), mode=0o600)
        write_durably(place / _APPROVAL, approval.model_dump_json(indent=2).encode(), mode=0o600)
        sync_folder(self._root)

    def _approval(self, architecture_id: str, option: str = "") -> Approval:
        path = self.place(architecture_id) / _APPROVAL
        try:
            return Approval.model_validate_json(path.read_bytes())
        except FileNotFoundError:
            hint = " (`bflnode recipe diff FOLDER` compares it with an approved version)"
            raise _not_approved(architecture_id, option, hint * any(self._root.glob(f"*/{_APPROVAL}"))) from None
        except (OSError, ValidationError) as error:
            raise DatasetError(f"{path} is damaged: delete it, then repeat `bflnode recipe add`") from error


def _with_sandbox(approval: Approval, sandbox: bool | None, readable: Sequence[Path]) -> Approval:
    """An approval with the owner's choices, where there are any."""
    if sandbox is not None and not uses_sandbox(sandbox, readable):
        return approval.model_copy(update={"sandbox": False, "readable": ()})
    paths = tuple(str(path.absolute()) for path in readable) or approval.readable
    return approval.model_copy(update={"sandbox": bool(sandbox or paths or approval.sandbox), "readable": paths})


def _not_approved(architecture_id: str, option: str, use: str) -> DatasetError:
    digits = architecture_id.removeprefix(RECIPE_PREFIX)
    return UnapprovedRecipeError(
        f"recipe {digits[:12]} is not approved{use}: review its folder, then run "
        f"`bflnode recipe add FOLDER {option} --hash {digits[:32]}`"
    )


@contextmanager
def shared_trials() -> Iterator[None]:
    """Within this block, successive trials of one recipe share its log, its state and its process.

    A process may need ten seconds to import the recipe's libraries. As always, a call with another sandbox, device or
    other settings gets a process of its own.
    """
    if _idle_trials.get() is not None:
        yield
        return
    idle: dict[object, tuple[ExitStack, Installation]] = {}
    token = _idle_trials.set(idle)
    try:
        yield
    finally:
        _idle_trials.reset(token)
        for cleanup, _ in idle.values():
            cleanup.close()


@contextmanager
def _shared_trial(
    folder: Path, python: str | Path | None, node_config: Mapping[str, object] | None
) -> Iterator[Installation]:
    """`trial`, which `shared_trials` keeps unless it fails."""
    idle, key = _idle_trials.get(), (folder.absolute(), str(python or ""), repr(dict(node_config or {})))
    if idle is not None and key in idle:
        cleanup, installation = idle.pop(key)
    else:
        cleanup = ExitStack()
        installation = cleanup.enter_context(trial(folder, python, node_config))
    with cleanup:
        yield installation
        if idle is not None and key not in idle:
            idle[key] = cleanup.pop_all(), installation
