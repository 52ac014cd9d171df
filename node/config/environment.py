"""The `BFLNODE_` environment variables: those that are settings, and the refusal of unknown ones.

Every command imports this module, so it does not import the settings, which are slow to import.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

from .home import HomeError
from .migration import REMOVED_SETTING

PREFIX = "BFLNODE_"

_OTHER_VARIABLES = (
    "CI_CACHE",
    "DEBUG",
    "EMBEDDINGS",
    "ENCODERS",
    "FAILPOINT",
    "HOME",
    "LAUNCHER",
    "PASSPHRASE_FILE",
    "RPC_TOKEN_FILE",
    "SIGNER_HOME",
)
"""The variables that are not settings. Unlike settings, they must be in upper case."""

_SERVICE_VARIABLE = re.compile(r"SERVICE_\w+|PORT(_\d\w+)?")

_MIN_SIMILARITY = 0.75
"""For a suggestion; above difflib's default, because a shared section alone makes names similar."""

_GUESSES: Mapping[str, str] = {
    "RPC": "give a node's URL with --rpc",
    "RPC_URL": "give a node's URL with --rpc",
    "RPC_TOKEN": "use BFLNODE_RPC_TOKEN_FILE",
    "PASSPHRASE": "use BFLNODE_PASSPHRASE_FILE",
}
"""Advice for natural guesses, for which the most similar name would be wrong or missing."""


def setting_variables(known: Collection[tuple[str, ...]]) -> dict[tuple[str, ...], str]:
    """The variable of each setting or section, by path. `known` has the settings' paths, such as `("p2p", "port")`.

    Raises:
        HomeError: a variable is unknown, or two set one thing. No message quotes a value, which may be a secret.
    """
    found: dict[tuple[str, ...], str] = {}
    for variable in _candidates():
        name = variable.upper().removeprefix(PREFIX)
        path = tuple(name.lower().split("__"))
        is_section = any(path == other[:-1] for other in known) and os.environ[variable].lstrip().startswith("{")
        if path == ("rpc", REMOVED_SETTING):
            if os.environ[variable] == "owner":  # which now always holds
                continue
            raise HomeError(f"unset the environment variable {variable}: local metrics always need the token")
        if path not in known and not is_section:
            remedy = _remedy(name, ["__".join(other).upper() for other in known])
            raise HomeError(f"the environment variable {variable!r} is unknown: unset it, or {remedy}")
        if os.environ[found.setdefault(path, variable)] != os.environ[variable]:
            raise HomeError(f"the environment variables {found[path]} and {variable} differ: unset one of them")
    return dict(sorted(found.items()))


def may_have_misspelt_option() -> bool:
    """Whether a variable may be meant for `BFLNODE_HOME` or the like, which matters also where no setting is read."""
    return any("__" not in variable for variable in _candidates())


def _candidates() -> Iterator[str]:
    """The variables that can only be settings. Kubernetes defines others for each Service named `bflnode...`."""
    services = tuple(name.removesuffix("SERVICE_HOST") for name in os.environ if name.endswith("_SERVICE_HOST"))
    for variable in sorted(os.environ):
        is_ours = variable.upper().startswith(PREFIX) and variable.removeprefix(PREFIX) not in _OTHER_VARIABLES
        if is_ours and not any(_SERVICE_VARIABLE.fullmatch(variable.removeprefix(one)) for one in services):
            yield variable


def _remedy(name: str, settings: list[str]) -> str:
    similar = [other for other in settings if other.endswith(f"__{name}")] or get_close_matches(
        name, [*settings, *_OTHER_VARIABLES], n=1, cutoff=_MIN_SIMILARITY
    )
    return _GUESSES.get(name) or (
        f"use {PREFIX}{similar[0]}" if similar else f"write a setting as {PREFIX}SECTION__KEY"
    )
