"""An earlier version of the program, out of the repository's history, in a folder and in processes of its own."""

import compileall
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Collection, Mapping
from io import BytesIO
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]

FORMAT_1 = "7672124"
"""The commit whose formats are the first."""

FORMAT_3 = "3fb9324"
"""Version 0.2.0, whose new chains have edition 3."""

FORMAT_4 = "84671556"
"""Version 0.3.0, whose new chains have edition 4."""

FORMAT_5 = "682a2664"
"""Version 0.4.0, whose new chains have edition 5."""

FORMAT_6 = "5105c2dd"
"""Version 0.5.0, whose new chains have edition 6."""

FORMAT_7 = "05f44b86"
"""Version 0.6.0, whose new chains have edition 7."""

FORMAT_8 = "591df464"
"""Version 0.7.0, whose new chains have edition 8."""

FORMAT_9 = "bead4ce5"
"""Version 0.8.0, whose new chains have edition 9."""

FORMAT_10 = "ce23efda"
"""Version 0.9.0, whose new chains have edition 10."""

FORMAT_11 = "6ae2c01e"
"""Version 0.10.0, whose new chains have edition 11."""

FORMAT_12 = "34364b80"
"""Version 0.11.0, whose new chains have edition 12."""

VERSION_0_12 = "ce693060"
"""Version 0.12.0, which has the format and the edition of 0.11.0."""

FORMAT_13 = "228f47fe"
"""Version 0.13.0, whose new chains have edition 13."""

RELEASES = (
    FORMAT_1,
    FORMAT_3,
    FORMAT_4,
    FORMAT_5,
    FORMAT_6,
    FORMAT_7,
    FORMAT_8,
    FORMAT_9,
    FORMAT_10,
    FORMAT_11,
    FORMAT_12,
    VERSION_0_12,
    FORMAT_13,
)
"""Oldest first. Each has its `formats.json` in `releases/`."""

LAST_RELEASE = RELEASES[-1]
"""The only release whose nodes and commands work together with today's."""

PACKAGES = ("node", "consensus", "fl", "storage")

CLOCK = """
import time

_now_ns, _late_ns = time.time_ns, {late_s} * 10**9
time.time_ns = lambda: _now_ns() - _late_ns
time.time = lambda: time.time_ns() / 10**9
"""
"""A `sitecustomize` for all processes of a version: their clock is late."""


def has(commit: str) -> bool:
    """Whether the repository's history is here and has a commit."""
    if shutil.which("git") is None:
        return False
    found = subprocess.run(
        ["git", "-C", str(REPOSITORY), "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True, check=False
    )
    return found.returncode == 0


def check_out(commit: str, folder: Path, only: Collection[str] = ()) -> None:
    """Write a commit's files into a folder; with `only`, those of these top-level folders."""
    archive = subprocess.run(["git", "-C", str(REPOSITORY), "archive", commit], capture_output=True, check=True)
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(folder, [entry for entry in files if not only or entry.name.partition("/")[0] in only])


class Released:
    """The program of a commit, with the dependencies that are installed for the present one.

    Attributes:
        folder: the commit's packages under their installed names, and its tests. They are unpacked only once.
        interpreter: that runs it.
    """

    def __init__(self, commit: str, folder: Path, *, late_s: int = 0) -> None:
        self.folder = folder
        self.interpreter = sys.executable
        if (folder / "bflnode" / PACKAGES[-1]).exists():
            return
        check_out(commit, folder, (*PACKAGES, "package", "tests"))
        if (folder / "package").exists():
            (folder / "package").rename(folder / "bflnode")
        for package in PACKAGES:
            (folder / "bflnode").mkdir(exist_ok=True)
            (folder / package).rename(folder / "bflnode" / package)
        if late_s:
            (folder / "sitecustomize.py").write_text(CLOCK.format(late_s=late_s), encoding="utf-8")

    @property
    def environment(self) -> Mapping[str, str]:
        """In which Python finds this version and not the installed one."""
        return {**os.environ, "PYTHONPATH": str(self.folder), "PYTHONSAFEPATH": "1", "OMP_NUM_THREADS": "1"}

    def compile(self) -> None:
        """Write the packages' bytecode. Under `PYTHONDONTWRITEBYTECODE`, every process would compile them again."""
        compileall.compile_dir(self.folder / "bflnode", quiet=1)

    def python(self, *arguments: object) -> str:
        """Run Python with this version; its standard output.

        Raises:
            AssertionError: it failed.
        """
        command = [self.interpreter, *map(str, arguments)]
        finished = subprocess.run(command, capture_output=True, text=True, env=self.environment, check=False)
        assert finished.returncode == 0, f"{command} failed:\n{finished.stdout}\n{finished.stderr}"
        return finished.stdout

    def cli(self, *arguments: object) -> str:
        """Run this version's `bflnode`; its standard output."""
        return self.python("-m", "bflnode.node.cli", *arguments)
