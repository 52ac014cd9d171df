"""Measure what a site without data earns under both papers' pay, and what an honest but unusual site earns.

\b
    python -m benchmarks.free_riders

In each run, five sites share 1,500 images of Fashion-MNIST, and train `mlp` for ten rounds of five epochs. The score is
the last site's pay for training, divided by the mean of the other four. Fees are left out.
"""

from collections.abc import Iterator
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click
import pandas as pd
import tomli_w

from benchmarks.result_tables import median_range, table
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.outcomes import read_outcomes
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import make_folder

CLIENTS, ROUNDS, SAMPLES = 5, 10, 1_500
SEEDS = (1, 2, 3)
RULES = Path(__file__).with_name("free_rider_rules.py")

EXPERIMENTS: dict[str, dict[str, Any]] = {
    "default": {"task": {}, "methods": [{"name": "paa", "clusters": 2}, {"name": "wang"}]},
    "shapley": {"task": {"pay": "shapley"}},
    "contribution": {"task": {"pay": "shapley", "split": {"value": 90, "reputation": 0}}},
}
"""An experiment has only one task, so each is named after the pay of its task."""

PAY = {
    "default": "cluster size, default",
    "paa": "cluster size, `paa`",
    "wang": "`wang`",
    "shapley": "`shapley`",
    "contribution": "`shapley` without reputation",
}
SITES = {"replay": "replay", "only-noise": "noise", "rotated": "honest, rotated images"}
ALPHAS = {0.0: "IID", 0.1: "label skew"}


def measure(name: str) -> Iterator[dict[str, object]]:
    """A row for each run of one of `EXPERIMENTS`."""
    document = {
        "name": "free-riders",
        "rules": str(RULES),
        "architecture": "mlp",
        "rounds": ROUNDS,
        "clients": CLIENTS,
        "seeds": SEEDS,
        "alphas": list(ALPHAS),
        "evaluate_every": ROUNDS,
        "data": {"kind": "fashion-mnist", "samples": SAMPLES, "test_samples": 2_000},
        "training": {"epochs": 5, "device": "cpu"},
        "attack": {"name": list(SITES), "share": 1 / CLIENTS},
    }
    content = tomli_w.dumps(document | EXPERIMENTS[name]).encode()
    with TemporaryDirectory() as scratch:
        path = Path(scratch, "experiment")
        folder = make_folder(path, path, parse_experiment(content, path), content)
        run_experiment(folder, Workers(), lambda _: None)
        for outcome in (outcome for scenario in folder.scenarios for outcome in read_outcomes(scenario)):
            plan = outcome.plan
            assert plan.attack is not None, "the attacks are listed"
            assert outcome.is_finished, f"{plan.name} has diverged"
            *others, last = (outcome.payouts.net[client].total() for client in range(CLIENTS))
            pay = name if folder.experiment.is_task(plan.entry) else plan.entry.name
            share = last * len(others) / sum(others)
            yield {"site": plan.attack.name, "alpha": plan.alpha, "pay": pay, "seed": plan.seed, "share": share}


def share_table(runs: pd.DataFrame) -> str:
    """The median and range over the seeds."""
    shares = runs.groupby(["site", "alpha", "pay"])["share"]
    lines = [
        [SITES[site], ALPHAS[alpha], *(median_range(shares.get_group((site, alpha, pay)), ".2f") for pay in PAY)]
        for site, alpha in product(SITES, ALPHAS)
    ]
    return table(["fifth site", "partition", *PAY.values()], lines)


@click.command(help=__doc__, context_settings={"max_content_width": 120})
@click.option("--output", type=click.Path(dir_okay=False, path_type=Path), help="A JSON file for each run's score.")
def main(output: Path | None) -> None:
    runs = pd.DataFrame(row for name in EXPERIMENTS for row in measure(name))
    if output:
        runs.to_json(output, orient="records", indent=1)
    click.echo(share_table(runs))


if __name__ == "__main__":
    main()
