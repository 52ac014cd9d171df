"""Compare a node's local-only baseline with other ways for a site to train alone.

    python -m benchmarks.local_baseline digits 240 1100
    python -m benchmarks.local_baseline fashion-mnist 800 --path FOLDER --sites 4

Each number of training samples is partitioned over eight sites (alpha 1, three seeds). The task has ten rounds and the
default training settings, with `mlp` for digits and `cnn` for other images. Cells are the mean accuracy of the first
sites, with its standard deviation over them.
"""

import argparse
import tempfile
from dataclasses import replace
from pathlib import Path

from sklearn.linear_model import LogisticRegression

from benchmarks.result_tables import spread, table
from benchmarks.scorecard.references import plain_loop
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.fl.data.samples import Shard, as_float, save_shard
from bflnode.fl.models.architectures import Architecture, architecture
from bflnode.fl.simulation.population import PopulationOptions, default_architecture, load_data, make_population
from bflnode.node.duties.local_baseline import baseline_job
from bflnode.node.tasks.min_steps import MIN_STEPS
from bflnode.node.workers.jobs import TrainJob
from bflnode.node.workers.learners import learner_for

ROUNDS, SITES, SEEDS = 10, 8, (1, 2, 3)
METHODS = ("the node's baseline", "a plain loop", "logistic regression")


def baseline_accuracy(network: Architecture, site: Shard, folder: Path) -> float:
    """The accuracy of a node's baseline in a default task."""
    model, data = folder / "model.safetensors", folder / "site.npz"
    model.write_bytes(network.initial_weights(1))
    save_shard(data, site)
    terms = replace(BFLN_TERMS, min_steps=MIN_STEPS)
    for number in range(ROUNDS):
        job = TrainJob(network.id, str(model), str(data), str(model), seed=number)
        job = baseline_job(job, terms, is_first=number == 0)
        result = learner_for(job).train(job, lambda *_: None, 1)
    return result.post_accuracy


def accuracies(network: Architecture, site: Shard, folder: Path) -> tuple[float, ...]:
    """A site's accuracy with each of `METHODS`."""
    train, test = (as_float(part.inputs) for part in (site.train, site.test))
    plain = plain_loop(train, site.train.labels, network.id, test).argmax(axis=1) == site.test.labels
    linear = LogisticRegression(C=10, max_iter=1000).fit(train.reshape(len(train), -1), site.train.labels)
    return (
        baseline_accuracy(network, site, folder),
        plain.mean(),
        linear.score(test.reshape(len(test), -1), site.test.labels),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind")
    parser.add_argument("samples", type=int, nargs="+")
    parser.add_argument("--path", type=Path)
    parser.add_argument("--sites", type=int, choices=range(1, SITES + 1), default=SITES)
    options = parser.parse_args()
    whole = load_data(options.kind, options.path)
    network, rows = architecture(default_architecture(options.kind, whole)), []
    for samples in options.samples:
        found = []
        for seed in SEEDS:
            population = make_population(whole, PopulationOptions(clients=SITES, alpha=1, seed=seed, samples=samples))
            for site in range(options.sites):
                with tempfile.TemporaryDirectory() as folder:
                    found.append(accuracies(network, population.shard((site,)), Path(folder)))
        rows.append((str(samples), *map(spread, zip(*found, strict=True))))
    print(table(("samples", *METHODS), rows))


if __name__ == "__main__":
    main()
