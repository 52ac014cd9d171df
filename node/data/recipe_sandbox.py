"""The sandbox of a home: which files no recipe may see, even inside a path that it can read."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders.cache import cache_folder
from bflnode.fl.recipes.installation import Sandbox
from bflnode.node.config.home import Home, expanded
from bflnode.node.config.settings import load_configuration, shard_path

from .datasets import SUFFIX, summary

_SECRET_VARIABLES = ("BFLNODE_PASSPHRASE_FILE", "BFLNODE_RPC_TOKEN_FILE", "CREDENTIALS_DIRECTORY")


def home_sandbox(home: Home, readable: Iterable[str] = ()) -> Sandbox:
    """The sandbox for code that runs on behalf of a home. Raises `HomeError` if its settings cannot be read."""
    settings = load_configuration(home)
    files = [shard_path(home, settings), *sorted(home.data_sets.glob(f"*{SUFFIX}"))]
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
