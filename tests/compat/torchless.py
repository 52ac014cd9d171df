"""The "torchless" archive: model files of tables, and what a program finds in them if torch is not installed.

Each of the `MODELS` has a file of a site's global model, and `personalised.safetensors` has a site's class rates.
`new.csv` has further rows, and `program.json` the output of `released_table_program.py`.
"""

import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

PROGRAM = Path(__file__).with_name("released_table_program.py")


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
