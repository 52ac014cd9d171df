"""The files that make up a Python environment, which a sandbox has to mount."""

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from bflnode.fl.support.text_file import parse_json

from .installation import RecipeError

QUERY_S = 60.0
"""Time for an interpreter to start, also from a network file system."""

_QUERY = """
import json, os, sys
parts = ("bin", "etc", "include", "lib", "lib64", "share", "pyvenv.cfg")
paths = [sys.executable, sys.base_prefix, *(os.path.join(sys.prefix, part) for part in parts)]
for name, module in list(sys.modules.items()):
    if name.startswith("__editable__"):
        paths += [path + suffix for path in getattr(module, "MAPPING", {}).values() for suffix in ("", ".py")]
print("\\n" + json.dumps([paths, sys.path]))
"""
"""A virtual environment may share its folder with a project's data, so only its standard parts count. Editable installs
by setuptools are found by an import hook, and not through `sys.path`."""


def environment_paths(python: str, variables: Mapping[str, str], work: Path) -> list[Path]:
    """Ask an interpreter for its installation, its packages and their link targets. No recipe code runs.

    Raises:
        RecipeError: the interpreter does not answer.
    """
    try:
        answer = subprocess.check_output(
            [python, "-c", _QUERY],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=work,
            env=variables,
            timeout=QUERY_S,
        )
        installed, search_path = parse_json(answer.splitlines()[-1])
    except (OSError, subprocess.SubprocessError, ValueError, IndexError, TypeError) as error:
        raise RecipeError(
            f"{python} does not start as a Python interpreter: give the recipe's environment with --python"
        ) from error
    libraries = variables.get("LD_LIBRARY_PATH", "").split(os.pathsep)
    paths = [Path(name) for name in (python, *installed, *search_path, *libraries)]
    paths += [path for folder in filter(None, search_path) for path in _linked_packages(Path(folder))]
    return [path for path in dict.fromkeys(paths) if path.is_absolute()]


def _linked_packages(folder: Path) -> Iterator[Path]:
    """Packages that are links into another environment bring that whole folder, which saves hundreds of mounts."""
    if folder.name != "site-packages" and not any(folder.glob("*.dist-info")):
        return
    with suppress(OSError):
        for link in filter(Path.is_symlink, folder.iterdir()):
            target = folder / link.readlink()
            yield target.parent if target.parent.name == "site-packages" and not target.is_symlink() else link
        # With uv's `--link-mode symlink`, each file is a link into an unpacked wheel in uv's cache.
        for metadata in filter(Path.is_symlink, folder.glob("*.dist-info/METADATA")):
            wheel = (metadata.parent / metadata.readlink()).parent.parent
            if Path(os.path.realpath(wheel)).parent.name.startswith("archive-v"):
                yield wheel
