"""The "consortium" archive: four sites that have used the features that format 5 added.

North, south and east validate, and west is a follower. South publishes, and every site approves each task.

    task        dataset     kind                                                state
    splines     shard       the founding task: Newton's method at epsilon 1     archived
    plan        trial       Table 1, and Cox, logistic and Poisson regression   archived
    adam        points      FedAdam with `select`                               archived
    fillerN     -           64 tasks that push the above out of the state       cancelled
    counts      shard       describe at epsilon 1                               done
    forest      wards       boosted trees                                       done
    means       tickets     class means on the text encoder in encoders/        done
    again       trial       the same as "plan"                                  stopped in the middle
    grove       wards       the same as "forest"                                stopped in the middle
    yogi        points      FedYogi with `select`, under secure aggregation     stopped in the middle

`trial` is a registered table, from which north has withdrawn a patient. `sites/` has the sources and task files,
`results/` the model files and proofs, and `released.json` the release's JSON output for each stopped home.
"""

from pathlib import Path
from typing import Any

from tests.node.command_line import read

SITES = ("north", "south", "east", "west")

ARCHIVED, DONE, UNFINISHED = ("splines", "plan", "adam"), ("counts", "forest", "means"), ("again", "grove", "yogi")

ANALYSES = ("plan", "counts")


TRIAL_ROWS = 100


def output(folder: Path, site: str, command: str) -> Any:
    """The JSON output of a recorded command."""
    home = () if command.startswith("proof check") else ("--home", folder / site)
    return read(*command.replace("FOLDER", str(folder)).split(), *home)
