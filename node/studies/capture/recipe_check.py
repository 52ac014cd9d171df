"""Compares a written recipe with the live code that it came from, by their loss on one batch. Imports torch.

The recipe runs in a process of its own, as at a site, so it cannot profit from the notebook's state.
"""

import math
from collections.abc import Callable
from pathlib import Path

from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.check_steps import check_device
from bflnode.fl.recipes.own_model import run_on_module
from bflnode.fl.support.float32_precision import default_precision
from bflnode.fl.train.own_check import batch_loss, live_device, site_batch_loss
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.studies.errors import SettingsError, recipe_cause
from bflnode.node.support.wait_notices import long_step

TOLERANCE = 2e-5
"""Relative. It allows for another order of float32 sums, since the two processes use different numbers of threads."""

_NOT_COMPARED = "Warning: the recipe was not compared with your live code, because"

_REMEDY = (
    "The code depends on something that is not in that file, such as a patched library, a relative path, a later "
    "change to a global module, or a file edited since its import: move that into the function that builds the model"
)


def compare_with_live(
    home: Home,
    live: object,
    folder: Path,
    data: Path | None,
    report: Callable[[str], object],
    readable: tuple[Path, ...] = (),
) -> None:
    """Raise `SettingsError` if the losses differ, and report if they cannot be compared.

    Args:
        home: the requester's, whose sandbox applies to the recipe.
        live: has the recipe's functions and constants as attributes.
        folder: the recipe.
        data: samples that the gate allows this code to read.
        report: receives the progress and the warning.
        readable: further paths in that sandbox.
    """
    if data is None:
        report(f"{_NOT_COMPARED} no batch is available: name a dataset that your code may read in `data`.")
        return
    live_loss = default_precision()(batch_loss)
    report("building the model, and comparing the recipe with your code on one batch")
    try:
        expected, tensors = live_loss(live, data)
    except Exception as error:  # noqa: BLE001 - the user's code may raise anything; drafting decides if that is fatal
        report(f"{_NOT_COMPARED} your code fails on a batch here ({type(error).__name__}: {error}).")
        return
    file = folder / "recipe.py"
    with (
        long_step(report, "running the recipe on that batch, as a site would"),
        RecipeStore(home).trial(folder, readable=readable) as installation,
        check_device(installation) as device,
    ):
        try:
            response, _ = run_on_module(installation, site_batch_loss, RecipeConfig(device=device), data, tensors)
        except RecipeError as error:
            raise SettingsError(f"your code runs here, but {file} fails ({recipe_cause(error)}). {_REMEDY}") from None
    found = response["loss"]
    if not math.isfinite(expected):
        report(f"{_NOT_COMPARED} your loss on one batch is {expected}: check the data for missing values.")
    elif _is_close(found, expected):
        return
    elif response["device"] != live_device():  # each has its own random generator and its own rounding
        report(f"{_NOT_COMPARED} your code ran on {live_device()}, and the recipe on {response['device']}.")
    elif not _is_close(live_loss(live, data, tensors)[0], expected):
        report(f"{_NOT_COMPARED} your loss changes between two calls with the same seed.")
    else:
        raise SettingsError(
            f"the losses on one batch differ: your code gives {expected:.7g}, but {file} gives {found:.7g}. {_REMEDY}"
        )


def _is_close(first: float, second: float) -> bool:
    return math.isclose(first, second, rel_tol=TOLERANCE, abs_tol=TOLERANCE / 100)
