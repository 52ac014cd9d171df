"""Score a default task on sites that form groups, beside training alone and FedAvg, on samples that no site holds.

\b
    python -m benchmarks.scorecard.groups FOLDER --label old
    python -m benchmarks.scorecard.groups FOLDER --label new --against old --confirm
    python -m benchmarks.scorecard.groups FOLDER --label real --nodes --case scripts --seed 0

FOLDER has the datasets of `python -m benchmarks.prepare_data SOURCES FOLDER groups scorecard banking77`. Some cases
need `bflnode encoder fetch resnet18` or `minilm`. Each finished run is stored in FOLDER/groups/runs/LABEL, so the same
command resumes after Ctrl-C. References are cached in FOLDER/scorecard/references.

A run is an experiment's task of ten rounds, on a ledger in this process, and each site serves its personalised model.
With --nodes, real nodes train, and each chooses the model that it serves. The grouped cases run with three seeds, and
those with label skew alone with ten. --case also takes the scorecard's other image and text cases.

\b
The references train on the sites' training samples:
    alone            the task's architecture, trained with Adam until it converges; logistic regression on embeddings
    FedAvg, all      the task's architecture and rounds, with five epochs of Adam per round
    FedAvg, groups   the same inside each true group
"""

import json
import re
from dataclasses import dataclass
from fnmatch import filter as matching
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click
import pandas as pd

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.node.experiments.file import ExperimentError
from bflnode.storage.durable import atomic_file
from bflnode.studies import StudyError

from . import experiment, group_report, group_scores, nodes
from .__main__ import cpu_s, current_commit, use_one_thread
from .cases import DEFAULT, SPLITS, ScorecardError, load, partition
from .group_report import ALL_CASES, GROUPED, SKEWED
from .grouped_cases import GROUPED_CASES, grouped_partition

SKEW_SEEDS = tuple(range(10))

Record = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Runs:
    """The stored runs of one label."""

    folder: Path
    label: str

    def path(self, name: str, seed: int) -> Path:
        return self.folder / "groups" / "runs" / self.label / f"{name}-{seed}.json"

    def read(self, name: str, seed: int) -> Record | None:
        """None if the run is missing, or its case had another definition."""
        if not (path := self.path(name, seed)).exists():
            return None
        try:
            record = json.loads(path.read_text())
            return record if record["definition"] == repr(ALL_CASES[name]) else None
        except (ValueError, KeyError, TypeError) as error:
            raise click.ClickException(f"{path} is damaged ({error}): delete it") from error

    def table(self, runs: list[tuple[str, int]]) -> pd.DataFrame:
        return pd.DataFrame([record for run in runs if (record := self.read(*run))])

    def store(self, record: Record) -> None:
        path = self.path(record["case"], record["seed"])
        path.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(path) as file:
            file.write(json.dumps(record, indent=1).encode())


def measure(name: str, seed: int, folder: Path, *, on_nodes: bool) -> Record:
    """The scores of one run. Its CPU time excludes the references."""
    case, began_s = ALL_CASES[name], cpu_s()
    split = (grouped_partition if name in GROUPED_CASES else partition)(case, load(case, folder), seed)
    with TemporaryDirectory() as scratch:
        if on_nodes:
            nodes.train(case, split, DEFAULT, seed, Path(scratch))
            delivery = nodes.collect(case, split, Path(scratch))
        else:
            settings = {"architecture": case.model if name in GROUPED_CASES else ""}
            delivery = experiment.run(case, split, seed, Path(scratch), settings)
    record = {"case": name, "seed": seed, **group_scores.run_scores(split, delivery), "cpu_s": cpu_s() - began_s}
    if name in GROUPED:
        record |= group_scores.reference_scores(case, split, delivery, folder / "scorecard" / "references")
    return record | {"definition": repr(case)}


def selected_runs(patterns: tuple[str, ...], seeds: tuple[int, ...], confirm: bool) -> list[tuple[str, int]]:
    """Cases and seeds, with all cases of one seed before the next seed."""
    allowed = [name for name, case in ALL_CASES.items() if confirm or not case.only_confirms]
    for pattern in patterns:
        if reserved := not matching(allowed, pattern) and matching(ALL_CASES, pattern):
            raise click.UsageError(f"{reserved[0]} only confirms: add --confirm once the defaults are chosen")
        if not matching(allowed, pattern):
            raise click.UsageError(f"no case matches {pattern}: use {', '.join(ALL_CASES)}")
    chosen = {name for pattern in patterns for name in matching(allowed, pattern)} or GROUPED_CASES
    runs = [
        (name, seed)
        for name in allowed
        if name in chosen
        for seed in {*seeds} or (SKEW_SEEDS if name in SKEWED else SPLITS)
    ]
    return sorted(runs, key=lambda run: run[1])


def _checked_label(_context: click.Context, _option: click.Parameter, label: str | None) -> str | None:
    if label is not None and not re.fullmatch(r"\w[\w.+-]*", label):
        raise click.BadParameter("it names a folder: use letters, digits, dots and dashes")
    return label


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--label", callback=_checked_label, help="Name under which the runs are stored. Default: the commit.")
@click.option("--against", callback=_checked_label, help="Label of stored runs to compare with, in pairs.")
@click.option("--case", "patterns", multiple=True, help="Run this case, or those that match, as 'skew-*'; repeatable.")
@click.option("--seed", "seeds", multiple=True, type=click.IntRange(0, 2**31 - 1), help="Run this seed; repeatable.")
@click.option("--confirm", is_flag=True, help="Include the confirmation cases. Do not choose defaults by their scores.")
@click.option("--nodes", "on_nodes", is_flag=True, help="Train on real nodes instead of in this process.")
def main(
    folder: Path,
    *,
    label: str | None,
    against: str | None,
    patterns: tuple[str, ...],
    seeds: tuple[int, ...],
    confirm: bool,
    on_nodes: bool,
) -> None:
    selected, commit = selected_runs(patterns, seeds, confirm), current_commit()
    if label is None and commit.endswith("+"):
        raise click.UsageError("the code has uncommitted changes, so its commit cannot name the runs: give --label")
    runs, protocol = (
        Runs(folder, label or commit),
        f"{'nodes' if on_nodes else 'experiments'} of edition {LATEST_EDITION}",
    )
    earlier = None if against is None else Runs(folder, against).table(selected)
    if earlier is not None and earlier.empty:
        raise click.UsageError(f"the label {against} has none of these runs: measure them first, or omit --against")
    stored = runs.table(selected)
    if others := set(stored.get("protocol", ())) - {protocol}:
        raise click.UsageError(f"the label {runs.label} has runs on {min(others)}: give another --label")
    if others := set(stored.get("commit", ())) - {commit}:
        click.echo(f"Keeping stored runs of commit {', '.join(sorted(others))}; a new --label repeats them", err=True)
    pending = [run for run in selected if runs.read(*run) is None]
    if missing := sorted({ALL_CASES[name].file for name, _ in pending if not (folder / ALL_CASES[name].file).exists()}):
        raise click.UsageError(
            f"{folder} lacks {', '.join(missing)}: run `python -m benchmarks.prepare_data SOURCES {folder} groups "
            "scorecard banking77`, or choose others with --case"
        )
    failed = []
    for number, (name, seed) in enumerate(pending, 1):
        click.echo(f"Run {number} of {len(pending)}: {name}, seed {seed}: ", err=True, nl=False)
        try:
            record = measure(name, seed, folder, on_nodes=on_nodes)
        except (ScorecardError, StudyError, ExperimentError, EncoderError) as error:
            click.echo(f"failed: {error}", err=True)
            failed.append(f"{name}, seed {seed}")
        except KeyboardInterrupt:
            click.echo("interrupted. Finished runs are stored: repeat the command to resume.", err=True)
            raise SystemExit(130) from None
        else:
            runs.store(record | {"protocol": protocol, "commit": commit})
            click.echo("served {served:.1f}, result {result:.1f}, {cpu_s:.0f} s, {clusters}".format(**record), err=True)
    if len(finished := runs.table(selected)):
        click.echo(group_report.summary(finished, earlier), nl=False)
    if failed:
        raise click.ClickException(f"these runs failed, and the same command tries them again: {'; '.join(failed)}")


if __name__ == "__main__":
    use_one_thread()
    main()
