"""Run the experiments of docs/internals/papers.md, and print their stored tables.

    python benchmarks/results.py run OUTPUT NAME... --cifar10 FOLDER   run or resume experiments
    python benchmarks/results.py show NAME...                          print stored runs, also as differences
    python benchmarks/results.py baselines                             print every method of `benchmarks.baselines`

`run` takes the names of files in examples/experiments/results, and writes their tables and plots to OUTPUT/stored.
Plots average all seeds of each method. `benchmarks.evidence` runs the small experiments. To publish a `full-*` one,
copy its tables to benchmarks/stored, and run `python -m benchmarks.evidence_pages`. An experiment of an earlier
edition has its file beside its tables, and cannot be run by this version.

FOLDER has CIFAR-10 (Krizhevsky 2009), with one folder per class in `train/` and `test/`; README.md lists the sources.
The files' `path` says whether the stored run used the lossless or the JPEG copy. The tables' seconds are wall-clock
times on a busy machine, and include pauses.
"""

import argparse
import csv
import json
import shutil
import sys
import tomllib
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import tomli_w

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.bfln_table import EXAMPLES, INTERRUPTED, show_progress
from benchmarks.result_plots import draw_all
from benchmarks.result_tables import (
    EVIDENCE,
    FULL_DATA,
    METRICS,
    TABLES,
    accuracies,
    baseline_cases,
    baseline_rates,
    baselines,
    differences,
    folder_of,
    losses,
    rewards,
)
from bflnode.fl.data.samples import DatasetError
from bflnode.node.config.home import HomeError
from bflnode.node.experiments.file import ExperimentError, parse_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import ExperimentFolder, make_folder

EXPERIMENTS = EXAMPLES / "results"


def prepare(output: Path, name: str, images: Mapping[str, Path | None]) -> ExperimentFolder:
    """The folder of an experiment. `images` has the folder of each dataset that the experiment may name as its path."""
    file = EXPERIMENTS / f"{name}.toml"
    document = tomllib.loads(file.read_text(encoding="utf-8"))
    if dataset := document["data"].get("path", "").partition("-")[0]:
        if (folder := images[dataset]) is None:
            raise ExperimentError(f"{name} needs --{dataset} FOLDER: benchmarks/README.md lists the images' source")
        document["data"]["path"] = str(folder.resolve())
    content = tomli_w.dumps(document).encode()
    return make_folder(output / name, file, parse_experiment(content, file), content)


def run(output: Path, names: Sequence[str], images: Mapping[str, Path | None]) -> None:
    """Finish each experiment, and write its tables and plots."""
    for folder in [prepare(output, name, images) for name in names]:
        run_experiment(folder, Workers(1, None), partial(show_progress, folder))
        collect(folder.path, output / "stored")
        draw_all(output / "stored")
    print(f"The tables and plots are in {output / 'stored'}")


def collect(folder: Path, target: Path) -> None:
    """Copy the tables that are published from an experiment's folder."""
    target.mkdir(exist_ok=True)
    experiment = tomllib.loads((folder / "experiment.toml").read_text(encoding="utf-8"))
    name = experiment["name"]
    shutil.copyfile(folder / "rounds.csv", target / f"{name}.csv")
    made = json.loads((folder / "experiment.json").read_text())
    made.pop("source", None)
    (target / f"{name}.json").write_text(json.dumps(made, indent=2) + "\n")
    if len((folder / "payouts.csv").read_bytes().splitlines()) > 1:
        shutil.copyfile(folder / "payouts.csv", target / f"{name}-payouts.csv")
    if name in FULL_DATA:
        collect_last_round(folder, target / f"{name}-clients.csv")


def collect_last_round(folder: Path, target: Path) -> None:
    """Write each client's last POST accuracy, with the size of its test set and the share of its largest class."""
    found: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for name in ("clients.csv", "measures.csv"):
        with (folder / name).open(newline="", encoding="utf-8") as file:
            for row in csv.DictReader(file):
                found[row["method"], row["client"]] |= row
    with target.open("w", newline="", encoding="utf-8") as file:
        columns = ("method", "round", "client", "samples", "test_samples", "baseline", "post")
        lines = csv.DictWriter(file, columns, extrasaction="ignore", lineterminator="\n")
        lines.writeheader()
        lines.writerows(found.values())


def show(names: Sequence[str]) -> None:
    """Print every method of some experiments, with its losses and its pay."""
    for metric in METRICS:
        print(accuracies(metric, *names), differences(metric, *names), sep="\n\n", end="\n\n")
    print(losses(*names), end="\n\n")
    for experiment in names:
        if (folder_of(experiment) / f"{experiment}-payouts.csv").exists():
            print(f"Tokens earned in {experiment}:", rewards(experiment), sep="\n\n", end="\n\n")


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    known = sorted(path.stem for path in (*TABLES.glob("*.json"), *EVIDENCE.glob("papers/*")))
    commands.add_parser("show").add_argument("names", nargs="+", choices=known, metavar="NAME", help=", ".join(known))
    running = commands.add_parser("run")
    running.add_argument("output", type=Path, help="folder for the runs, their tables and their plots")
    files = sorted(path.stem for path in EXPERIMENTS.glob("*.toml"))
    running.add_argument("names", nargs="+", choices=files, metavar="NAME", help=", ".join(files))
    running.add_argument("--cifar10", type=Path, metavar="FOLDER", help="the images of CIFAR-10")
    running.add_argument("--cifar100", type=Path, metavar="FOLDER", help="the images of CIFAR-100")
    commands.add_parser("baselines")
    options = parser.parse_args(arguments)
    if options.command == "show":
        show(options.names)
    elif options.command == "run":
        run(options.output, options.names, {"cifar10": options.cifar10, "cifar100": options.cifar100})
    else:
        cases = baseline_cases(sorted(TABLES.rglob("baselines-*.csv")))
        print(baselines(cases), baseline_rates(cases), sep="\n\n")


if __name__ == "__main__":
    try:
        main()
    except (HomeError, DatasetError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        print("stopped: the same command continues", file=sys.stderr)
        sys.exit(INTERRUPTED)
