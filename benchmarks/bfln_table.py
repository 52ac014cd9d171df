"""Run the experiments of BFLN's table 2, and print the table in the paper's form above the paper's own figures.

    python -m benchmarks.bfln_table table2                           on this machine's GPU
    python -m benchmarks.bfln_table table2 --ray ADDRESS --jobs 20   on a Ray cluster
    python -m benchmarks.bfln_table table2 --print                   only what has finished, also while it runs

This runs examples/experiments/bfln-cifar10.toml, bfln-cifar100.toml and bfln-svhn.toml, which download their data into
the folder. After an interruption, the same command continues. Each experiment is a folder that `bflnode experiment
report` can plot. A cell is the last round's POST accuracy, as a mean over clients and seeds. A small trial:

    python -m benchmarks.bfln_table trial --datasets cifar10 --methods bfln-2 fedavg --set architecture=convnet \\
        --set rounds=2 --set seeds=[1] --set data.samples=2000 --set data.test_samples=1000

stored/bfln-paper.csv has the figures of table 2 as published; docs/internals/papers.md cites the paper.
"""

import argparse
import csv
import signal
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import tomli_w

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.node.config.home import HomeError
from bflnode.node.experiments.file import Experiment, ExperimentError, parse_experiment
from bflnode.node.experiments.results import Spread, last_rounds, read_rounds
from bflnode.node.experiments.run import Progress, Workers, checked_methods, read_data, run_experiment
from bflnode.node.experiments.store import ExperimentFolder, describe, make_folder, open_folder
from bflnode.node.support.formatting import duration
from bflnode.storage.errors import StorageError

EXAMPLES = Path(__file__).resolve().parent.parent / "examples" / "experiments"

PAPER = Path(__file__).resolve().parent / "stored" / "bfln-paper.csv"

DATASETS = ("cifar10", "cifar100", "svhn")

ROWS: Mapping[str, str] = {
    **{f"bfln-{clusters}": f"BFLN-Cluster-{clusters}" for clusters in range(2, 8)},
    "fedavg": "FedAvg",
    "fedhkd": "FedHKD",
    "fedproto": "FedProto",
    "fedprox": "FedProx",
    "local": "local-only",
    "prior-rows": "prior-rows",
}
"""The methods' labels and their names in the table, in the paper's order. The paper lacks the last two."""

INTERRUPTED = 130


def example(dataset: str) -> dict[str, Any]:
    """The experiment at the paper's size."""
    return tomllib.loads((EXAMPLES / f"bfln-{dataset}.toml").read_text(encoding="utf-8"))


def configured(dataset: str, options: argparse.Namespace) -> dict[str, Any]:
    """The experiment with the changes that the command line asks for."""
    document = example(dataset)
    if images := dict(options.images).get(dataset):
        document["data"] = {"kind": "imagefolder", "path": str(Path(images).expanduser().resolve())}
    document["methods"] = [one for one in document["methods"] if one.get("label", one["name"]) in options.methods]
    for key, text in options.settings:
        section, _, name = key.rpartition(".")
        table = document.setdefault(section, {}) if section else document
        if not isinstance(table, dict) or name == "methods":
            raise ExperimentError(f"--set {key}: not a setting such as rounds or data.samples; see also --methods")
        try:
            table[name] = tomllib.loads(f"value = {text}")["value"]
        except tomllib.TOMLDecodeError:
            table[name] = text
    return document


def prepare(options: argparse.Namespace) -> list[ExperimentFolder]:
    """Check all settings and read all data first, so that the last dataset does not fail after days."""
    checked = []
    for dataset in (one for one in DATASETS if one in options.datasets):
        file, content = options.folder / f"bfln-{dataset}.toml", tomli_w.dumps(configured(dataset, options)).encode()
        experiment = parse_experiment(content, Path(file.name))
        checked_methods(experiment)
        path = file.with_suffix("")
        if any(path.glob("runs/*/state.json")) and (path / "experiment.toml").read_bytes() != content:
            begun = open_folder(path).experiment.model_dump(mode="json")
            others = ", ".join(changed_settings(begun, experiment.model_dump(mode="json")))
            raise ExperimentError(
                f"{path} was begun with {others or 'other methods or options'}: repeat that command, or choose another "
                "folder"
            )
        checked.append((path, file, experiment, content))
    folders = [make_folder(*arguments) for arguments in checked]
    for folder in folders:
        if describe(folder)["state"] != "done":
            print(f"{folder.path.name}: checking the data", file=sys.stderr)
            read_data(folder)
    return folders


def show_progress(folder: ExperimentFolder, progress: Progress) -> None:
    """One line per round."""
    left = duration(round(1000 * (progress.seconds_left or 0)))
    place = f"{folder.path.name}, {progress.run}: round {progress.round} of {progress.rounds}"
    print(f"{place}, post {progress.post:.4f}, {left} left for this dataset", file=sys.stderr)


def changed_settings(ours: Mapping[str, Any], others: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    """The settings that differ from those of another experiment, apart from the choice of methods."""
    for key, value in ours.items():
        if isinstance(value, dict) and isinstance(others[key], dict):
            yield from changed_settings(value, others[key], f"{prefix}{key}.")
        elif value != others[key] and key not in ("methods", "download"):
            yield f"{prefix}{key} = {value}"


def cell(found: Spread | None, seeds: int) -> str:
    """Four decimals, as in the paper; the number of finished seeds if some are missing."""
    if found is None:
        return "-"
    deviation = "" if found.deviation is None else f" ± {found.deviation:.4f}"
    return f"{found.mean:.4f}{deviation}" + (f" ({found.count} of {seeds} seeds)" if found.count < seeds else "")


def markdown(columns: Mapping[str, Mapping[str, str]]) -> str:
    """A table of the cells by column and method."""
    methods = [name for name in ROWS.values() if any(name in column for column in columns.values())]
    rows = [[name, *(column.get(name, "-") for column in columns.values())] for name in methods]
    return "\n".join(f"| {' | '.join(row)} |" for row in (["Model", *columns], ["---"] * (len(columns) + 1), *rows))


def report(root: Path) -> str:
    """The table of all experiments in the folder, how they differ from the full size, and the paper's table."""
    columns: dict[str, dict[str, str]] = {}
    notes = []
    for dataset in (one for one in DATASETS if (root / f"bfln-{one}" / "experiment.toml").exists()):
        folder = open_folder(root / f"bfln-{dataset}")
        experiment, state = folder.experiment, describe(folder)
        last = last_rounds(read_rounds(folder), experiment.rounds)
        for alpha in experiment.spreads:
            columns[f"{dataset.upper()}-{alpha:g}"] = {
                ROWS[one.title]: cell(last.get((one.title, alpha), {}).get("post"), len(experiment.seeds))
                for one in experiment.methods
            }
        full_size = Experiment.model_validate(example(dataset)).model_dump(mode="json")
        changes = ", ".join(changed_settings(experiment.model_dump(mode="json"), full_size)) or "nothing"
        notes.append(f"- {dataset.upper()}: {state['finished']} of {len(state['runs'])} runs done; changed: {changes}")
    if not columns:
        raise ExperimentError(f"{root} has no experiments of this table: start them by leaving out --print")
    with PAPER.open(newline="", encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    published = {
        title: {row["Model"]: row.get(title, "-") for row in rows if row["Model"] in column}
        for title, column in columns.items()
    }
    title = "Measured (POST accuracy, mean ± standard deviation over seeds; see the changes below):"
    return "\n\n".join((title, markdown(columns), "\n".join(notes), "Published:", markdown(published)))


def assignment(text: str) -> tuple[str, str]:
    """NAME=VALUE."""
    name, separator, value = text.partition("=")
    if not (name and separator and value):
        raise argparse.ArgumentTypeError(f"{text!r}: write a name, = and a value")
    return name, value


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """The options."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="for the data and the results")
    parser.add_argument("--datasets", nargs="+", choices=DATASETS, default=DATASETS)
    parser.add_argument("--methods", nargs="+", choices=ROWS, default=ROWS, metavar="NAME", help=", ".join(ROWS))
    for flag, name, form, text in (
        ("--images", "images", "DATASET=FOLDER", "read train/CLASS and test/CLASS there instead of downloading"),
        ("--set", "settings", "KEY=VALUE", "change a setting of the experiment files"),
    ):
        parser.add_argument(flag, dest=name, type=assignment, action="append", default=[], metavar=form, help=text)
    parser.add_argument("--jobs", type=int, default=1, help="clients that train in parallel")
    parser.add_argument("--ray", metavar="ADDRESS", help="train on this Ray cluster, or on a `local` one")
    parser.add_argument("--print", action="store_true", help="print the table without running anything")
    options = parser.parse_args(arguments)
    if unused := sorted(dict(options.images).keys() - {*options.datasets}):
        parser.error(f"--images names {unused[0]}, but the datasets are {', '.join(options.datasets)}")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    """Run what has not finished, and print the table."""
    options = parse(arguments)
    try:
        for folder in () if options.print else prepare(options):
            run_experiment(folder, Workers(options.jobs, options.ray), partial(show_progress, folder))
        print(report(options.folder))
    except (HomeError, DatasetError, UnknownArchitecture, StorageError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        print("stopped: the same command continues, and --print shows what has finished", file=sys.stderr)
        sys.exit(INTERRUPTED)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # batch systems send it
    main()
