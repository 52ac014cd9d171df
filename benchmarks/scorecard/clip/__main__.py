"""Measure by paired runs on a ledger what a faulty site costs gradient training, also with stricter settings.

\b
    python -m benchmarks.scorecard.clip FOLDER --runs clip.csv
    python -m benchmarks.scorecard.clip FOLDER faults --runs trial.csv --consortium 'digits-*'

It adds the studies' missing runs to the file of --runs, and prints their tables. The same command resumes after
Ctrl-C. benchmarks/README.md describes the studies and the figures.
"""

import gc
from fnmatch import fnmatch
from pathlib import Path

import click
import pandas as pd

from benchmarks.scorecard.__main__ import cpu_s, current_commit, use_one_thread
from benchmarks.scorecard.grid.sites import source_of
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.storage.durable import atomic_file

from .measure import measure
from .report import COLUMNS, TABLES, select
from .studies import CONSORTIA, RULES, STUDIES, Key


def read(path: Path) -> pd.DataFrame:
    try:
        return pd.read_csv(path, usecols=COLUMNS, dtype={"commit": str})
    except FileNotFoundError:
        return pd.DataFrame(columns=COLUMNS)
    except ValueError as error:
        raise click.ClickException(f"{path} is damaged ({error}): restore or delete it") from error


def write(path: Path, rows: pd.DataFrame) -> None:
    with atomic_file(path) as file:
        file.write(rows.to_csv(index=False, float_format="%.4g", lineterminator="\n").encode())


def add_missing_runs(keys: list[Key], folder: Path, path: Path) -> None:
    rows, commit = read(path).to_dict("records"), current_commit()
    finished = {tuple(row[name] for name in Key._fields) for row in rows}
    pending = [key for key in dict.fromkeys(keys) if key not in finished]
    files = {source_of(CONSORTIA[key.consortium].layout).file for key in pending}
    if missing := sorted(file for file in files if not (folder / file).exists()):
        raise click.UsageError(
            f"{folder} lacks {', '.join(missing)}: run `python -m benchmarks.prepare_data SOURCES {folder}`, "
            "or choose others with --consortium"
        )
    for number, key in enumerate(pending, 1):
        click.echo(f"Run {number} of {len(pending)}: {', '.join(map(str, key))}", err=True)
        consortium, began_s = CONSORTIA[key.consortium], cpu_s()
        try:
            figures = measure(consortium, consortium.cell(key.fault), RULES[key.rules], key.seed, folder)
        except EncoderError as error:
            raise click.ClickException(str(error)) from error
        rows.append(key._asdict() | figures | {"cpu_s": cpu_s() - began_s, "commit": commit})
        write(path, pd.DataFrame(rows, columns=COLUMNS))


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("studies", nargs=-1, type=click.Choice(list(STUDIES)))
@click.option("--consortium", "pattern", default="*", help="Run only the consortia that match.")
@click.option(
    "--runs", "path", type=click.Path(dir_okay=False, path_type=Path), required=True, help="The runs' CSV file."
)
def main(folder: Path, studies: tuple[str, ...], *, pattern: str, path: Path) -> None:
    for name in studies or STUDIES:
        keys = [key for key in STUDIES[name] if fnmatch(key.consortium, pattern)]
        add_missing_runs(keys, folder, path)
        if keys:
            runs = select(read(path), keys)
            click.echo(f"\n{name}: {len(runs)} runs, {runs['cpu_s'].sum() / 60:.1f} CPU minutes\n")
            click.echo(TABLES[name](runs))


if __name__ == "__main__":
    use_one_thread()
    gc.freeze()  # otherwise every full collection scans torch's modules
    main()
