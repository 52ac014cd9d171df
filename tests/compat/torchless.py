"""Makes the "torchless" archive: model files of tables, and what a program finds in them if torch is not installed.

`freeze.py` runs this with the packages and tests of the version to be frozen. Each of the `MODELS` has a file of a
site's global model, and `personalised.safetensors` has a site's class rates. `new.csv` has further rows, and
`program.json` the output of `released_table_program.py`.
"""

import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from tests.compat.studies import do, patients, save_table

PROGRAM = Path(__file__).with_name("released_table_program.py")

MODELS = {
    "linear": ("state", "--architecture", "linear", "--rounds", 3),
    "classes": ("grade", "--architecture", "linear", "--rounds", 3, "--epsilon", 0),
    "gam": ("state", "--architecture", "gam", "--rounds", 7),
    "numeric": ("cost", "--architecture", "gam", "--rounds", 7),
    "trees": ("state", "--architecture", "trees", "--rounds", 4, "--epsilon", 0),
}
"""The outcome and the options of each file's trial."""

WITH_SITE = (
    "import runpy, site, sys; site.addsitedir(sys.argv.pop(1)); runpy.run_path(sys.argv.pop(1), None, '__main__')"
)


def run_without_torch(folder: Path) -> str:
    """The output of the program on an archive's folder, in a Python that has all installed packages but torch's."""
    with TemporaryDirectory(prefix="torchless") as packages:
        for entry in Path(sysconfig.get_path("purelib")).iterdir():
            if not entry.name.startswith("torch"):
                (Path(packages) / entry.name).symlink_to(entry)
        command = [sys.executable, "-S", "-P", "-c", WITH_SITE, packages, PROGRAM, folder]
        finished = subprocess.run(command, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    return finished.stdout


def save_patients(path: Path, seed: int, rows: int, *outcomes: str) -> None:
    """Write a synthetic table with a category, missing values and some of three outcomes."""
    columns = patients(seed, rows)
    age = columns["age"] + np.random.default_rng([12, seed]).normal(0, 4, rows)
    found = {"state": columns.pop("state"), "grade": np.digitize(age, (50, 60)) + 1, "cost": (age**2 / 10).round(1)}
    save_table(path, **columns, **{name: found[name] for name in outcomes})


def main(folder: Path) -> None:
    """Make the archive's contents in a new folder."""
    folder.mkdir()
    save_patients(folder / "new.csv", 3, 12, "state", "grade", "cost")
    for name, (outcome, *options) in MODELS.items():
        (sites := folder.with_name(f"{name}-sites")).mkdir()
        for seed in range(3):
            save_patients(sites / f"site{seed}.csv", seed, 500, outcome)
        net = folder.with_name(f"{name}-net")
        do("testnet", "run", "--sites", sites, "--outcome", outcome, *options, "--no-control", "--keep", net)
        export = ("model", "export", "--home", net / "site0", "--which")
        do(*export, "global", "-o", folder / f"{name}.safetensors")
        if name == "linear":
            do(*export, "personalised", "-o", folder / "personalised.safetensors")
    (folder / "program.json").write_text(run_without_torch(folder))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
