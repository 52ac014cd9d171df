"""Runs the strategy probe in a process of its own, which can write only to a throw-away copy of the app.

A strategy may save what it aggregates. The process is confined before it imports the app, which may open files.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Set
from dataclasses import asdict
from pathlib import Path
from typing import Any

from .adapter import Config
from .channel import warn
from .confinement import MIN_ABI, landlock_abi

PROBE_S = 600.0
"""Enough for imports and three aggregations of the largest model; an app may wait for a connection for ever."""

RESULT_FILE = "declaration.json"


def confined_declaration(name: str, data: Path | None, config: Config, files: Set[Path]) -> dict[str, Any] | None:
    """The app's declaration after probing its strategy; None, with a warning, if that is not possible.

    The copy has only the app's own `files`, because it may refuse to overwrite the output of an earlier run.
    """

    def outputs(folder: str, names: list[str]) -> list[str]:
        return [name for name in names if Path(folder, name) not in files]

    if landlock_abi() < MIN_ABI:
        warn(f"{name} was not checked with made-up replies: protecting your files from them needs Landlock (Linux 6.2)")
        return None
    with tempfile.TemporaryDirectory(prefix="probe-", dir=Path(__file__).parents[1]) as scratch:
        shutil.copytree(Path.cwd(), Path(scratch, "recipe"), ignore=outputs)
        request = json.dumps({"data": data, "config": asdict(config)}, default=str)
        try:
            subprocess.run(
                [sys.executable, "-B", "-u", "-m", f"{__package__}.flower_probe_main", scratch],
                input=request.encode(),
                cwd=Path(__file__).parents[1],
                env=os.environ | {"TMPDIR": scratch, "RECIPE_STATE": scratch, "HF_HUB_OFFLINE": "1"},
                timeout=PROBE_S,
                check=True,
            )
            return dict(json.loads(Path(scratch, RESULT_FILE).read_bytes()))
        except (OSError, subprocess.SubprocessError):
            warn(f"{name} was not checked with made-up replies: the app does not start without network or write access")
            return None
