"""Detects the packages that a validator's installation leaves out, and a torch or torchvision that fails to import.

Nothing here imports them. The texts complete a sentence such as "this command needs ...", and end with the next step.
"""

import re
import traceback
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, requires, version
from importlib.util import find_spec

_PIP_ARGUMENTS = {
    **dict.fromkeys(("torch", "torchvision"), "torch torchvision"),
    **dict.fromkeys(("transformers", "tokenizers", "huggingface_hub"), "'bflnode[encoders]'"),
    **dict.fromkeys(("sklearn", "scikit-learn"), "scikit-learn"),
}
"""Large packages that an installation may lack, by module or distribution name, with the arguments for pip."""

REINSTALL_PAIR = "install both from one index: pip install --force-reinstall torch torchvision"
"""pip keeps an installed package whose version fits, even if it is a build for another accelerator."""

_TORCH_REQUIREMENT = re.compile(r"torch *\(?(==|>=) *(\d[\w.]*)")
"""Releases of torchvision require either one release of torch, or a minimum."""

_MAX_CAUSES = 8
"""Exceptions of a chain that are examined; transformers wraps an import error a few times."""


def is_installed(module: str) -> bool:
    """Whether a top-level module can be found."""
    return find_spec(module) is not None


def installed_version(package: str) -> str:
    """The version of a distribution; empty if it is not installed."""
    try:
        return version(package)
    except PackageNotFoundError:
        return ""


def missing_package(package: str) -> str:
    """The text for one of the packages that an installation may lack."""
    return f"{package}, which is not installed: pip install {_PIP_ARGUMENTS[package]}"


def unmet_dependency(error: BaseException) -> str:
    """The missing or incompatible package behind an error; empty if the error has another cause."""
    for cause in _causes(error):
        if _is_from_importing("torch", cause):
            return f"torch, which is installed but fails to import ({cause}): {REINSTALL_PAIR}"
        if isinstance(cause, ModuleNotFoundError) and (package := (cause.name or "").split(".")[0]) in _PIP_ARGUMENTS:
            return missing_package(package)
        if _is_from_importing("torchvision", cause):
            return (
                f"a torchvision that fits torch {installed_version('torch')}, but torchvision "
                f"{installed_version('torchvision')} fails to import ({cause}): {REINSTALL_PAIR}"
            )
    return ""


def version_conflict() -> str:
    """How the installed torch violates torchvision's declared requirement; empty if it does not, or one is missing."""
    torch, torchvision = installed_version("torch"), installed_version("torchvision")
    if not (torch and torchvision):
        return ""
    for found in filter(None, map(_TORCH_REQUIREMENT.match, requires("torchvision") or ())):
        operator, required = found.groups()
        if _release(torch) < _release(required) or (operator == "==" and _release(torch) != _release(required)):
            return f"torchvision {torchvision} requires torch{operator}{required}, but torch {torch} is installed"
    return ""


def _release(text: str) -> tuple[int, ...]:
    """Major, minor and patch number of a version such as `2.9.1+cpu`."""
    return (*map(int, re.findall(r"\d+", text.partition("+")[0])), 0, 0, 0)[:3]


def _causes(error: BaseException) -> Iterator[BaseException]:
    cause: BaseException | None = error
    for _ in range(_MAX_CAUSES):
        if cause is None:
            return
        yield cause
        cause = cause.__cause__


def _is_from_importing(package: str, error: BaseException) -> bool:
    """A missing library or a mismatch raises any of several types, such as `OSError` or `RuntimeError`."""
    return not isinstance(error, MemoryError) and any(
        frame.f_globals.get("__name__") == package and frame.f_code.co_name == "<module>"
        for frame, _ in traceback.walk_tb(error.__traceback__)
    )
