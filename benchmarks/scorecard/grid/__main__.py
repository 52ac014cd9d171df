"""Check the rules for clusters on a grid of label skew, groups, late sites, outages and faulty sites.

\b
    python -m benchmarks.scorecard.grid FOLDER
    python -m benchmarks.scorecard.grid FOLDER --label trial --seed 0 --cell 'fashion-*/late'

It prints the failures, and exits with 1 if a cell is worse than its stored run. Finished runs are kept in
FOLDER/groups/grid/LABEL.csv, so the same command resumes after Ctrl-C. The reference, `clusters = 1`, runs only if it
is not stored. benchmarks/README.md describes the data and the figures.
"""

import gc
from fnmatch import filter as matching
from pathlib import Path
from zlib import crc32

import click
import pandas as pd

from benchmarks.scorecard.__main__ import cpu_s, current_commit, use_one_thread
from benchmarks.scorecard.groups import _checked_label
from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.node.experiments.file import ExperimentError
from bflnode.storage.durable import atomic_file

from .cells import CELLS, TwoClasses
from .measure import CURRENT, RULES, measure, rules_for
from .report import COLUMNS, KEY, TOLERANCES, regressions, summary
from .sites import source_of

STORED = Path(__file__).parents[2] / "stored" / "grid.csv"
DEFAULT_SEED = 21

Key = tuple[str, int, str]
Runs = dict[Key, dict[str, object]]


def definition(name: str) -> int:
    return crc32(repr(CELLS.get(name)).encode())


def read(path: Path) -> Runs:
    """The file's runs, except those of cells that have been changed or removed."""
    if not path.exists():
        return {}
    try:
        rows = pd.read_csv(path, usecols=COLUMNS, dtype={"commit": str, **dict.fromkeys(TOLERANCES, float)})
    except ValueError as error:
        raise click.ClickException(f"{path} is damaged ({error}): restore or delete it") from error
    kept = rows[rows["definition"] == rows["cell"].map(definition)]
    if len(kept) < len(rows):
        click.echo(f"Ignoring {len(rows) - len(kept)} runs in {path}, whose cells have changed", err=True)
    return {tuple(row[name] for name in KEY): row for row in kept.to_dict("records")}


def frame(runs: Runs) -> pd.DataFrame:
    return (
        pd.DataFrame([runs[key] for key in sorted(runs)], columns=COLUMNS)
        .astype(dict.fromkeys(TOLERANCES, float))
        .round(2)
    )


def write(path: Path, runs: Runs) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with atomic_file(path) as file:
        file.write(frame(runs).to_csv(index=False, lineterminator="\n").encode())


def selected_runs(patterns: tuple[str, ...], seeds: tuple[int, ...]) -> list[Key]:
    for pattern in patterns:
        if not matching(CELLS, pattern):
            raise click.UsageError(f"no cell matches {pattern}: use names such as {next(iter(CELLS))}, as in {STORED}")
    names = dict.fromkeys(name for pattern in patterns for name in matching(CELLS, pattern))
    return [(name, seed, rules) for seed in dict.fromkeys(seeds) for name in names for rules in rules_for(CELLS[name])]


def run_all(pending: list[Key], folder: Path, path: Path, runs: Runs) -> list[str]:
    """Add these runs to `runs` and its file, and return the errors."""
    layouts, commit, errors = {CELLS[name].layout for name, _, _ in pending}, current_commit(), []
    files = {source_of(layout).file for layout in layouts if not isinstance(layout, TwoClasses)}
    if missing := sorted(file for file in files if not (folder / file).exists()):
        raise click.UsageError(
            f"{folder} lacks {', '.join(missing)}: run `python -m benchmarks.prepare_data SOURCES {folder} groups "
            "scorecard banking77`, or choose others with --cell"
        )
    if others := {str(row["commit"]) for row in runs.values()} - {commit}:
        click.echo(f"Keeping runs of commit {', '.join(sorted(others))}; a new --label repeats them", err=True)
    for number, (name, seed, rules) in enumerate(pending, 1):
        title, began_s = f"{name}, seed {seed}, {rules}", cpu_s()
        click.echo(f"Run {number} of {len(pending)}: {title}", err=True)
        try:
            row = measure(CELLS[name], rules, seed, folder) | {"cell": name, "seed": seed, "rules": rules}
        except (DatasetError, EncoderError, ExperimentError) as error:
            errors.append(f"{title} failed: {error}")
        except KeyboardInterrupt:
            click.echo("Interrupted. Finished runs are kept: repeat the command to resume.", err=True)
            raise SystemExit(130) from None
        else:
            runs[name, seed, rules] = row | {
                "cpu_s": cpu_s() - began_s,
                "commit": commit,
                "definition": definition(name),
            }
            write(path, runs)
    return errors


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--label", callback=_checked_label, help="Name under which the runs are kept. Default: the commit.")
@click.option("--cell", "patterns", multiple=True, default=["*"], help="Run only the cells that match; repeatable.")
@click.option(
    "--seed",
    "seeds",
    multiple=True,
    type=click.IntRange(0, 2**31 - 1),
    default=[DEFAULT_SEED],
    show_default=True,
    help="Run this seed; repeatable.",
)
@click.option(
    "--rules",
    multiple=True,
    type=click.Choice(list(RULES)),
    help="Run only these rules, even if they are a stored reference; repeatable.",
)
@click.option(
    "--stored",
    "stored_path",
    type=click.Path(dir_okay=False, path_type=Path),
    default=STORED,
    help="File of the runs to compare with. Default: benchmarks/stored/grid.csv.",
)
@click.option("--store", is_flag=True, help="Accept the runs, also worse ones: write them to that file.")
def main(
    folder: Path,
    *,
    label: str | None,
    patterns: tuple[str, ...],
    seeds: tuple[int, ...],
    rules: tuple[str, ...],
    stored_path: Path,
    store: bool,
) -> None:
    if label is None and (label := current_commit()).endswith("+"):
        raise click.UsageError("the code has uncommitted changes, so its commit cannot name the runs: give --label")
    path, selected = folder / "groups" / "grid" / f"{label}.csv", selected_runs(patterns, seeds)
    own, stored = read(path), read(stored_path)
    references = {key: row for key, row in stored.items() if key[2] != CURRENT}
    wanted = [key for key in selected if (key[2] in rules if rules else key not in references)]
    errors = run_all([key for key in wanted if key not in own], folder, path, own)
    runs = {key: row for key, row in (references | own).items() if key in selected}
    compared, worse = regressions(frame(runs), frame(stored))
    click.echo(summary(frame(runs)))
    click.echo(f"\nThe runs in {path} took {frame(own)['cpu_s'].sum() / 60:.1f} CPU minutes.")
    total = sum(key[2] == CURRENT for key in runs)
    click.echo(
        "\n  ".join([f"{compared} of {total} runs have a stored counterpart. Worse figures: {len(worse)}", *worse])
    )
    if errors:
        raise click.ClickException("\n".join([*errors, "The same command tries these runs again."]))
    if store:
        write(stored_path, stored | runs)
    elif worse:
        raise SystemExit(1)


if __name__ == "__main__":
    use_one_thread()
    gc.freeze()  # otherwise every full collection scans torch's modules
    main()
