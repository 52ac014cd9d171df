"""The process that `flower_probe` starts: it confines itself to a folder, and probes the app's copy in it."""

import json
import os
import sys
from pathlib import Path

from .adapter import Config, seed_all
from .confinement import confine, diverted_writes
from .flower_probe import RESULT_FILE
from .start_method import forking_by_default


def _main(scratch: Path) -> None:
    request = json.load(sys.stdin)
    confine(scratch)
    os.chdir(scratch / "recipe")
    sys.path[:0] = [str(Path.cwd()), str(Path.cwd() / "src")]
    seed_all(0)
    from .flower import FlowerRecipe

    with diverted_writes(scratch):
        recipe = FlowerRecipe(is_confined=True)
    with diverted_writes(scratch):  # again, because the app may have imported torch
        config = Config(**request["config"] | {"state": scratch})
        found = recipe.declare(request["data"] and Path(request["data"]), config)
    (scratch / RESULT_FILE).write_text(json.dumps(found))
    os._exit(0)  # without waiting for the app's threads


if __name__ == "__main__":
    with forking_by_default():
        _main(Path(sys.argv.pop()).resolve())
