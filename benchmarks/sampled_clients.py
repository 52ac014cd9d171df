"""Compare PAA with FedAvg in experiments whose rounds sample a part of the clients.

\b
    python -m benchmarks.sampled_clients

Each case is an experiment of 20 rounds on `digits`, with five epochs at learning rate 0.005 and equal client weights.
A run's score is the accuracy of the models that the sampled clients receive, averaged over the last ten rounds.
"""

from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import pandas as pd
import tomli_w

from benchmarks.result_tables import median_range, table
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder

ROUNDS, SCORED_ROUNDS = 20, 10
SEEDS = (1, 2, 3)
METHODS = ("paa", "fedavg")


@dataclass(frozen=True, slots=True)
class Case:
    """With `has_groups`, the clients form one group per cluster, and the groups differ by rotation."""

    clients: int
    sample: int
    clusters: int
    alpha: float = 0.0
    has_groups: bool = False
    similarity: str = "prototypes"


CASES = {
    "two groups": Case(20, 8, 2, has_groups=True),
    'four groups, with `similarity = "updates"`': Case(20, 8, 4, has_groups=True, similarity="updates"),
    "label skew, alpha 0.5": Case(50, 10, 5, alpha=0.5),
    "IID": Case(60, 8, 5),
}


def experiment_file(case: Case) -> bytes:
    document = {
        "name": "sampled",  # the name affects the ledger's probe samples
        "rounds": ROUNDS,
        "clients": case.clients,
        "sample": case.sample,
        "seeds": SEEDS,
        "alphas": [case.alpha],
        "data": {"kind": "digits"},
        "shift": {"name": "rotation", "groups": case.clusters} if case.has_groups else {},
        "training": {"epochs": 5, "learning_rate": 0.005},
        "methods": [
            {"name": "paa", "clusters": case.clusters, "similarity": case.similarity},
            {"name": "fedavg", "weighting": "uniform"},
        ],
    }
    return tomli_w.dumps(document).encode()


def measure(case: Case) -> pd.DataFrame:
    """A row for each method and seed, with `received` in percent."""
    content = experiment_file(case)
    with TemporaryDirectory() as scratch:
        path = Path(scratch, "experiment")
        run_experiment(make_folder(path, path, parse_experiment(content, path), content), Workers(), lambda _: None)
        rounds = pd.read_csv(path / "rounds.csv")
    scored = rounds[rounds["round"] > ROUNDS - SCORED_ROUNDS]
    return (100 * scored.groupby(["method", "seed"])["received"].mean()).reset_index()


def received_table(runs: pd.DataFrame) -> str:
    """Each method's median and range over the seeds."""
    lines = []
    for name, own in runs.groupby("case", sort=False):
        scores = (median_range(own.loc[own["method"] == method, "received"], ".0f") for method in METHODS)
        lines.append([name, f"{CASES[name].clients}, {CASES[name].sample}", str(CASES[name].clusters), *scores])
    return table(["data", "clients, `sample`", "`clusters`", *(f"`{method}`, median" for method in METHODS)], lines)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="A JSON file for each run's score.")
def main(output: Path | None) -> None:
    runs = pd.concat(measure(case).assign(case=name) for name, case in CASES.items())
    if output:
        runs.to_json(output, orient="records", indent=1)
    click.echo(received_table(runs))


if __name__ == "__main__":
    main()
