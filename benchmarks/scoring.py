"""Measures the CPU time and the peak memory of predicting from an exported file.

    python -m benchmarks.scoring [--model gam] [--rows 200000] [--suffix .csv] [--runs 3]

The table has twelve numbers per row, and the model has two classes and random weights. One job is `model predict
--model FILE -o OUTPUT`. The other loads the file in Python, and predicts one row. Each runs in a new process with one
thread and compiled bytecode. Two installations take turns: this checkout with torch, and with only the packages of
`make install-small`.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np

from bflnode.fl.tables.schemas.columns import NumberColumn
from tests.fl.models.gam_models import schema_of
from tests.fl.serving.table_files import write_model
from tests.installation import Installation, build_wheel, install_wheel, small_requirements

NAMES = [f"x{index}" for index in range(12)]

ONE_ROW = f"import bflnode; bflnode.load_model('model.safetensors').predict_proba([{dict.fromkeys(NAMES, 50.0)}])"


def write_inputs(folder: Path, model: str, rows: int) -> None:
    columns = tuple(NumberColumn(name=name, centre=50, scale=10) for name in NAMES)
    write_model(folder / "model.safetensors", model, schema_of(2, columns))
    draw = np.random.default_rng(0)
    with (folder / "table.csv").open("w") as file:
        print(*NAMES, sep=",", file=file)
        for start in range(0, rows, 10_000):  # a child's peak memory is at least that of this process
            np.savetxt(file, draw.normal(50, 10, (min(10_000, rows - start), len(NAMES))), "%.4f", ",")


def install(folder: Path) -> dict[str, Installation]:
    own, small = Installation(Path(sys.prefix)), install_wheel(build_wheel(folder), folder, small_requirements())
    small.run("python", "-m", "compileall", "-q", small.site_packages)
    return {"torch": own, "small": small}


def usage(installation: Installation, arguments: list[str], folder: Path) -> tuple[float, float]:
    """The CPU seconds and the peak resident MiB of one Python process."""
    variables = installation.environment() | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    with (folder / "log").open("w") as log:
        process = subprocess.Popen([installation.python, *arguments], cwd=folder, env=variables, stdout=log, stderr=log)
        _, status, used = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit((folder / "log").read_text())
    return used.ru_utime + used.ru_stime, used.ru_maxrss / 1024


def spread(values: list[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f}-{max(values):.2f})"


def report(job: str, runs: list[dict[str, tuple[float, float]]]) -> None:
    for name in runs[0]:
        memory = max(run[name][1] for run in runs)
        print(f"{job}, {name}: CPU {spread([run[name][0] for run in runs])} s, {memory:.0f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", choices=("linear", "gam", "trees"), default="gam")
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--suffix", choices=(".csv", ".json"), default=".csv")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--output", type=Path, help="a JSON file for each run's CPU seconds and peak MiB")
    options = parser.parse_args()
    with TemporaryDirectory() as temporary:
        folder = Path(temporary)
        write_inputs(folder, options.model, options.rows)
        installations = install(folder)
        predict = ["-m", "bflnode.node.cli", "model", "predict", "table.csv", "--model", "model.safetensors", "--force"]
        jobs = {
            "one row": {name: ["-c", ONE_ROW] for name in installations},
            f"{options.rows:,} rows": {name: [*predict, "-o", name + options.suffix] for name in installations},
        }
        runs = {}
        for job, commands in jobs.items():
            turns = range(options.runs)
            runs[job] = [{key: usage(one, commands[key], folder) for key, one in installations.items()} for _ in turns]
            report(job, runs[job])
    if options.output:
        options.output.write_text(json.dumps({f"`{options.model}`, {job}": own for job, own in runs.items()}, indent=1))


if __name__ == "__main__":
    main()
