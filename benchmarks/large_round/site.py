"""How long does a site need from its last training step to its commitment?

    python -m benchmarks.large_round.site --against 591df464

A testnet has at least two sites, so on two cores each has one to itself. They train DistilBERT with the default method
and without a baseline; see `site_job.py`. The first site is timed, up to the block that has its commitment. That
includes its label check. A run's figure is the median of its rounds after the first. Runs alternate with those of the
commit given by --against. They are seeded, so versions that train alike give one personalised model.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from benchmarks.result_tables import table
from bflnode.consensus.chain.transaction import Commit
from bflnode.node.config.home import Home
from bflnode.storage.chain_store import ChainStore

from .cells import cell, compared_cells
from .validator import Run, check_out, processor

JOB = Path(__file__).with_name("site_job.py")

LABELS = {"commitment_s": "from the last step to the commitment, s", "round_s": "a round, s"}


def commitment_times_s(home: Home) -> list[float]:
    account = home.load_account()
    with ChainStore.open(home.chain) as store:
        return [
            block.header.time_ms / 1000
            for block in store.blocks(1, store.tip().height + 1)
            for one in block.transactions
            if isinstance(one.body, Commit) and one.sender == account
        ]


def run_job(folder: Path, arguments: Sequence[int], variables: Mapping[str, str]) -> Run:
    """Run `site_job.py` in a new folder."""
    folder.mkdir(parents=True)
    os.sync()  # earlier files would be written to disk during the run
    command = [sys.executable, "-P", str(JOB), *map(str, arguments)]
    if subprocess.run(command, cwd=folder, env={**os.environ, **variables}, check=False).returncode:
        raise click.ClickException(f"the job has failed: use --keep, and see the logs below {folder}")
    home, lines = Home(folder / "net" / "node0"), (folder / "steps.txt").read_text().splitlines()
    steps_s = [float(line.partition(" ")[0]) for line in lines if f" {home.root}/" in line]
    commitments_s = commitment_times_s(home)
    if len(commitments_s) != arguments[0]:
        raise click.ClickException(f"a round was repeated: use --keep, and see the logs below {folder}")
    run: Run = json.loads((folder / "result.json").read_text()) | {
        "commitment_s": median(end - max(step for step in steps_s if step < end) for end in commitments_s[1:]),
        "round_s": median(end - start for start, end in pairwise(commitments_s)),
    }
    click.echo(json.dumps(run), err=True)
    return run


def show(ours: Sequence[Run], theirs: Sequence[Run]) -> None:
    """Print medians and ranges."""
    rows = []
    for key, label in LABELS.items():
        own, other = ([run[key] for run in runs] for runs in (ours, theirs))
        rows.append([label, cell(own), *compared_cells(own, other)])
    click.echo(table(("", "this version", *(("other", "ratio") if theirs else ())), rows))
    click.echo(f"different final personalised models: {len({run['personal_model'] for run in (*ours, *theirs)})}")


@click.command(help=__doc__.partition("\n")[0])
@click.option("--against", metavar="COMMIT", help="Compare with this commit of the repository.")
@click.option("--repeats", type=click.IntRange(1), default=3, show_default=True, help="Runs of each version.")
@click.option("--rounds", type=click.IntRange(2), default=4, show_default=True, help="Rounds per run.")
@click.option("--layers", type=click.IntRange(1), default=6, show_default=True, help="Transformer layers.")
@click.option("--width", type=click.IntRange(12), default=768, show_default=True, help="A multiple of 12.")
@click.option("--keep", type=click.Path(path_type=Path), help="Keep testnets and logs below this new folder.")
def main(*, against: str | None, repeats: int, rounds: int, layers: int, width: int, keep: Path | None) -> None:
    click.echo(f"{processor()}; load {os.getloadavg()[0]:.2f}")
    with TemporaryDirectory(prefix="bflnode-bench-") as name:
        other = check_out(against, Path(name)) if against else None
        ours, theirs = list[Run](), list[Run]()
        for repeat in range(repeats):
            with TemporaryDirectory(prefix="bflnode-bench-") as temporary:
                root = (keep or Path(temporary)).resolve() / str(repeat)
                ours.append(run_job(root / "ours", (rounds, layers, width), {}))
                if other is not None:
                    theirs.append(run_job(root / "other", (rounds, layers, width), other))
    show(ours, theirs)


if __name__ == "__main__":
    main()
