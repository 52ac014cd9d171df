"""The sandbox of a home: which files no recipe may see, and which ones a recipe still needs."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from bflnode.fl.data.manifest import REPOSITORY
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders.cache import cache_folder
from bflnode.fl.recipes.hub_cache import cached_model, model_paths
from bflnode.fl.recipes.installation import RecipeError, Sandbox
from bflnode.fl.recipes.runner.channel import MISSING_PREFIX
from bflnode.fl.recipes.sandbox import require_sandbox
from bflnode.node.config.default_home import DEFAULT_HOME
from bflnode.node.config.default_sandbox import has_default_sandbox
from bflnode.node.config.home import Home, expanded
from bflnode.node.config.settings import load_configuration, shard_path
from bflnode.storage.durable import matching_paths

from .datasets import SUFFIX, summary

_SECRET_VARIABLES = ("BFLNODE_PASSPHRASE_FILE", "BFLNODE_RPC_TOKEN_FILE", "CREDENTIALS_DIRECTORY")


class ModelBuildError(RecipeError):
    """A recipe whose `build_model` fails at this site.

    Attributes:
        downloads: the Hugging Face models that this user's cache lacks, wholly or in part.
        readable: the paths that its sandbox would need, with those that it has; empty unless that differs.
        absent: the files that it looked for, and that do not exist or that no recipe may read.
    """

    def __init__(self, error: RecipeError, sandbox: Sandbox | None) -> None:
        """The recipe's output names the files, so they are only ever suggested to the owner."""
        super().__init__(str(error), error.output, error.fault)
        lines = [line for line in error.output.splitlines() if line.startswith(MISSING_PREFIX)]
        names = [line.removeprefix(MISSING_PREFIX) for line in lines]
        models = {name: cached_model(name, os.environ) for name in names if REPOSITORY.fullmatch(name)}
        files = [name for name in names if name.startswith("/")]
        known = () if sandbox is None else sandbox.readable
        shown = set(model_paths([Path(name) for name in known]))
        hidden_models = [] if sandbox is None else [path for path in models.values() if path not in shown]
        hidden_files = [name for name in files if sandbox is not None and _may_be_read(name, sandbox)]
        added = [name for name in (*map(str, hidden_models), *hidden_files) if name not in known]
        self.downloads = [name for name, path in models.items() if not (path in hidden_models and path.is_dir())]
        self.readable = (*known, *added) if added else ()
        self.absent = [name for name in files if name not in hidden_files]


def _may_be_read(path: str, sandbox: Sandbox) -> bool:
    try:
        require_sandbox(replace(sandbox, readable=(path,)))
    except ValueError:  # a `RecipeError`, or a name that is no path
        return False
    return True


def uses_sandbox(choice: bool | None = None, readable: Sequence[object] = ()) -> bool:
    """Whether a command without a home uses the sandbox, given its options; raises `RecipeError` if they conflict."""
    if choice is False and readable:
        raise RecipeError("--sandbox-read needs the sandbox: leave out --no-sandbox")
    return (has_default_sandbox() or bool(readable)) if choice is None else choice


def homeless_sandbox(readable: Iterable[Path]) -> Sandbox:
    """The sandbox of an experiment or a draft. It hides the user's home of bflnode, also inside a readable folder."""
    secrets = (DEFAULT_HOME, *map(os.environ.get, ("BFLNODE_HOME", *_SECRET_VARIABLES)))
    return Sandbox(_absolute(readable), _absolute(Path(os.path.expanduser(name)) for name in secrets if name))  # noqa: PTH111 - never raises


def home_sandbox(home: Home, readable: Iterable[str] = ()) -> Sandbox:
    """The sandbox for code that runs on behalf of a home. Raises `HomeError` if its settings cannot be read."""
    settings = load_configuration(home)
    files = [shard_path(home, settings), *matching_paths(home.data_sets, f"*{SUFFIX}")]
    folders: list[Path] = []
    for file in files:
        with suppress(DatasetError):
            folders += filter(None, [summary(file).folder])
    # Parts of a home can be links to other disks.
    parts = [home.root, *home.private, home.data_sets, *home.root.glob("config/*")]
    configured = (
        settings.p2p.private_key_file,
        settings.dashboard.proxy_secret_file,
        settings.notifications.webhook_token_file,
        settings.notifications.mail_password_file,
    )
    secrets = [home.root / expanded(name) for name in configured if name]
    secrets += [expanded(name) for name in map(os.environ.get, _SECRET_VARIABLES) if name]
    with suppress(RuntimeError):  # a user without a home directory has no cache
        secrets.append(cache_folder())
    return Sandbox(tuple(readable), _absolute([*parts, *secrets]), _absolute([*files, *folders]))


def _absolute(paths: Iterable[Path]) -> tuple[str, ...]:
    return tuple(str(path.absolute()) for path in paths)
