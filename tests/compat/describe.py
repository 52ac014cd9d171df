"""Writes what a commit promises: `PYTHONPATH=. python -m tests.compat.describe COMMIT`, from the root.

The commit's packages are described in a process of their own, by the code that the tests use on the present ones.
The types in an answer depend on the moment, so each run adds to those already stored: run it a few times.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from .promises import description_file, stored
from .released import RELEASES, REPOSITORY, Released, check_out


def main() -> None:
    """Write the descriptions of the commit that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", choices=RELEASES)
    parser.add_argument("--imported", action="store_true", help="describe the packages that Python finds")
    arguments = parser.parse_args()
    if arguments.imported:
        _write(arguments.commit)
        return
    with TemporaryDirectory(prefix="describe") as folder:
        version = Released(arguments.commit, Path(folder))
        version.compile()
        paths = os.pathsep.join([str(REPOSITORY), str(version.folder)])
        command = [sys.executable, "-m", "tests.compat.describe", arguments.commit, "--imported"]
        subprocess.run(command, env={**version.environment, "PYTHONPATH": paths}, check=True)


def _write(commit: str) -> None:
    from .answers import describe_answers
    from .documented_names import extract, packed
    from .formats import describe_formats

    with TemporaryDirectory(prefix="docs") as folder:
        check_out(commit, Path(folder))
        _store(commit, "names", packed(extract(Path(folder))))
    _store(commit, "formats", describe_formats())
    with TemporaryDirectory(prefix="d") as folder:
        answers = describe_answers(Path(folder))
    for earlier in RELEASES[: RELEASES.index(commit) + 1]:
        if description_file(earlier, "answers").exists():
            _add_types(answers["answers"], stored(earlier, "answers")["answers"])
    _store(commit, "answers", answers)


def _store(commit: str, name: str, description: dict[str, dict[str, Any]]) -> None:
    description_file(commit, name).parent.mkdir(exist_ok=True)
    description_file(commit, name).write_text(_text(description), encoding="utf-8")


def _add_types(answers: dict[str, dict[str, str]], earlier: dict[str, dict[str, str]]) -> None:
    for request, paths in earlier.items():
        known = answers.setdefault(request, {})
        for path, kinds in paths.items():
            known[path] = " or ".join(sorted({*kinds.split(" or "), *known.get(path, kinds).split(" or ")}))


def _text(description: dict[str, dict[str, Any]]) -> str:
    """JSON with a line for each thing that is described."""
    sections = (
        f"{json.dumps(section)}: {{\n"
        + ",\n".join(
            f" {json.dumps(name)}: {json.dumps(found[name], sort_keys=True, ensure_ascii=False)}"
            for name in sorted(found)
        )
        for section, found in sorted(description.items())
    )
    return "{" + "\n},\n".join(sections) + "\n}}\n"


if __name__ == "__main__":
    main()
