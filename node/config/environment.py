"""Finds `BFLNODE_` environment variables that have no effect, such as misspelt settings.

They cause a warning and not an error, because others define such names too: Kubernetes does for a Service `bflnode`.
"""

import os
from collections.abc import Iterator
from difflib import get_close_matches

from pydantic import BaseModel

from .settings import Configuration

_PREFIX = "BFLNODE_"

_OTHER_VARIABLES = (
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

_MIN_SIMILARITY = 0.75
"""For a suggestion; above difflib's default, because a shared section alone makes names similar."""


def unknown_variables() -> Iterator[tuple[str, str]]:
    """A warning and its advice for each unknown variable. Neither quotes the value, which may be a secret."""
    settings = list(_setting_names())
    for variable in sorted(os.environ):
        if not variable.upper().startswith(_PREFIX) or variable.removeprefix(_PREFIX) in _OTHER_VARIABLES:
            continue
        name = variable.upper().removeprefix(_PREFIX)
        if name not in settings:
            similar = get_close_matches(name, [*settings, *_OTHER_VARIABLES], n=1, cutoff=_MIN_SIMILARITY)
            remedy = f"use {_PREFIX}{similar[0]}" if similar else f"write a setting as {_PREFIX}SECTION__KEY"
            yield f"the environment variable {variable!r} is unknown and has no effect", f"unset it, or {remedy}"


def _setting_names() -> Iterator[str]:
    for name, field in Configuration.model_fields.items():
        yield name.upper()
        if isinstance(field.default, BaseModel):
            yield from (f"{name}__{key}".upper() for key in type(field.default).model_fields)
