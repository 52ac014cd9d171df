"""Score the models that bflnode delivers without tuning, on samples that no site holds.

\b
    python -m benchmarks.scorecard FOLDER --confirm
    python -m benchmarks.scorecard FOLDER --case signs --case chile --split 0 --output trial.csv

FOLDER has the datasets of `python -m benchmarks.prepare_data SOURCES FOLDER scorecard banking77 large`. Texts and large
image cases need `bflnode encoder fetch` for minilm and resnet18. References are cached in FOLDER/scorecard/references.
Each finished run is stored at once, so the same command resumes after Ctrl-C.

Small cases run on real nodes, with no training setting.

\b
On each site's own distribution, as a mean over sites:
    served   the model with which the site predicts
    alone    a small convolutional network, or logistic regression on a text's embedding, trained until it
             converges; for a table, the better of scikit-learn's linear model and boosting
    pooled   the same on all sites' samples, and adapted to the site
On the union of these distributions:
    result   the task's result as its file is delivered, and with the pooled class rates
    FedAvg   the task's architecture and rounds, with five epochs of Adam per round

The references train on exactly the nodes' training samples, so without the fifth that each node holds out. For tables
and text, nodes choose that fifth and their noise by secret keys, so repeated runs differ. Scores are accuracy, or for
tables with two classes AUC and with a numeric target R², times 100.

Large cases run in one process with the model that `--architecture auto` chooses, and tables also with the linear
model, with and without noise. The result is scored on each site's distribution, and the served model at the largest
site. The references are the better of scikit-learn's linear model and boosting, on the rows or the same embeddings, and
for texts also TF-IDF. They train on all of a site's samples.
"""

import logging
import os
import subprocess
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

import click
import pandas as pd
import torch
from threadpoolctl import threadpool_limits

from bflnode.studies import StudyError

from . import large, nodes, report, scores
from .cases import BOTH_SIZES, CASES, LARGE_CASES, ON_NODES, SPLITS, ScorecardError, load, partition

ROOT = Path(__file__).resolve().parents[2]
MEASURED_CODE = ("consensus", "fl", "node", "package", "storage", "benchmarks/scorecard")
SIZES = {"small": CASES, "large": LARGE_CASES}


def current_commit() -> str:
    """The clone's commit, with a plus if the measured code has uncommitted changes."""

    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()

    is_changed = bool(git("status", "--porcelain", "--", *MEASURED_CODE))
    return (git("rev-parse", "--short=8", "HEAD") or "unknown") + "+" * is_changed


def cpu_s() -> float:
    """The CPU time of this process and its ended descendants."""
    return sum(os.times()[:4])


def use_one_thread() -> None:
    os.environ["OMP_NUM_THREADS"] = "1"  # the nodes share one machine
    torch.set_num_threads(1)
    threadpool_limits(1)
    logging.getLogger("bflnode").setLevel(logging.ERROR)  # every load would repeat its notes on rates and rows


def measure(name: str, variant: str, seed: int, folder: Path, scratch: Path) -> pd.DataFrame:
    """The rows of one run."""
    case, began_s = BOTH_SIZES[name], cpu_s()
    split = partition(case, load(case, folder), seed)
    cache = folder / "scorecard" / "references"
    if case.sizes:
        rows = large.measure(case, split, variant, seed, scratch=scratch, cache=cache)
    else:
        nodes.train(case, split, variant, seed, scratch)
        delivery = nodes.collect(case, split, scratch)
        rows = scores.score(case, split, delivery, cache).assign(
            architecture=delivery.architecture, rounds=delivery.rounds, missed_updates=delivery.missed_updates
        )
    return rows.assign(case=name, variant=variant, split=seed, cpu_s=round(cpu_s() - began_s))


def selected_cases(names: tuple[str, ...], size: str | None, confirm: bool, folder: Path) -> list[str]:
    offered = SIZES.get(size, BOTH_SIZES)
    if others := [name for name in names if name not in offered]:
        raise click.UsageError(f"{others[0]} is not a {size} case: leave out --size")
    chosen = [name for name in dict.fromkeys(names or offered) if confirm or not offered[name].only_confirms]
    if reserved := [name for name in names if name not in chosen]:
        raise click.UsageError(f"{reserved[0]} only confirms: add --confirm once the defaults are chosen")
    if missing := [BOTH_SIZES[name].file for name in chosen if not (folder / BOTH_SIZES[name].file).exists()]:
        raise click.UsageError(
            f"{folder} lacks {', '.join(missing)}: run `python -m benchmarks.prepare_data SOURCES {folder} scorecard "
            "banking77 large`, or choose others with --case"
        )
    return chosen


def stored_runs(output: Path) -> dict[tuple[str, str, int], str]:
    """The commit of each run in the file."""
    try:
        return report.read_rows(output).set_index(report.RUN)["commit"].to_dict()
    except ValueError as error:
        raise click.UsageError(f"{output} is not a scorecard ({error}): give another --output") from error


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--case", "names", multiple=True, type=click.Choice(list(BOTH_SIZES)), help="Run this case; repeatable.")
@click.option(
    "--split", "seeds", multiple=True, type=click.IntRange(0, max(SPLITS)), help="Run this split; repeatable."
)
@click.option("--size", type=click.Choice(list(SIZES)), help="Run only the cases of this size.")
@click.option("--nodes", "on_nodes", is_flag=True, help="Run large cases on real nodes, and only with `auto`.")
@click.option("--confirm", is_flag=True, help="Include the confirmation cases. Do not choose defaults by their scores.")
@click.option("--repeat", is_flag=True, help="Measure the selected runs again, unless they are stored for this commit.")
@click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    help="CSV file for the scores. Default: FOLDER/scorecard-runs.csv.",
)
@click.option("--keep", type=click.Path(file_okay=False, path_type=Path), help="Folder in which to keep the homes.")
def main(
    folder: Path,
    *,
    names: tuple[str, ...],
    seeds: tuple[int, ...],
    size: str | None,
    on_nodes: bool,
    confirm: bool,
    repeat: bool,
    output: Path | None,
    keep: Path | None,
) -> None:
    output = output or folder / "scorecard-runs.csv"
    if output.suffix != ".csv":
        raise click.UsageError(f"--output is {output}: give a name that ends in .csv")
    chosen, stored, commit = selected_cases(names, size, confirm, folder), stored_runs(output), current_commit()
    runs = [
        (name, variant, seed)
        for seed in sorted({*seeds} or SPLITS)
        for name in chosen
        for variant in ((ON_NODES,) if on_nodes and name in LARGE_CASES else BOTH_SIZES[name].variants)
    ]
    outdated = [run for run in runs if run in stored and (stored[run] != commit or commit.endswith("+"))]
    if outdated and not repeat:
        click.echo(f"Keeping {len(outdated)} stored runs that may be from other code; --repeat replaces them", err=True)
    pending, failed = [run for run in runs if run not in stored or (repeat and run in outdated)], []
    if keep:
        keep.mkdir(parents=True, exist_ok=True)
    for number, (name, variant, seed) in enumerate(pending, 1):
        title, prefix = f"{name}, variant {variant}, split {seed}", f"{name}-{variant}-{seed}-"
        click.echo(f"Run {number} of {len(pending)}: {title}", err=True)
        try:
            with nullcontext(mkdtemp(prefix=prefix, dir=keep)) if keep else TemporaryDirectory() as scratch:
                rows = measure(name, variant, seed, folder, Path(scratch).absolute())
        except (ScorecardError, StudyError) as error:
            click.echo(f"Failed: {error}", err=True)
            failed.append(title)
        except KeyboardInterrupt:
            click.echo("Interrupted. Finished runs are stored: repeat the command to resume.", err=True)
            raise SystemExit(130) from None
        else:
            report.store_run(output, rows.assign(commit=commit))
    if output.exists():
        click.echo(report.summary(report.read_rows(output)), nl=False)
    if failed:
        raise click.ClickException(f"these runs failed, and the same command tries them again: {'; '.join(failed)}")


if __name__ == "__main__":
    use_one_thread()
    main()
