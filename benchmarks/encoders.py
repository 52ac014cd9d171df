"""Accuracy with pretrained encoders beside the baselines, the cost of epsilon 2, and the cost of encoding.

    python -m benchmarks.encoders --cifar10 IMAGE_FOLDER --banking77 TRAIN.csv TEST.csv --digits -o results

Fetch the three built-in encoders first. The command resumes: embeddings are cached, and finished runs are kept.

Each cell is an experiment with 20 clients, ten rounds of five epochs and three seeds. Unlike `bflnode experiment run`,
this holds out no probe or validation set, which no method here uses: all test samples are partitioned over the clients
for personalised accuracy, and all of them give the global accuracy.

The batch size is 64 and the learning rate .01 (centralised: .001; local-only: the better of both). The test sets have
750 (DINOv2), 2,000 (ResNet-18), 3,080 (Banking77) and 629 samples (digits). The column for epsilon 2 simulates a task
with default settings: delta 1e-5, noisy counts, and ten full-batch steps at rate 1 (text: 4). Its POST includes the
client's own noisy step. RECEIVED, before that step, is better: .800 ± .010 (DINOv2), .783 ± .014 (ResNet-18), .642 ±
.025 (Banking77) and .788 ± .013 (digits) at alpha 0.3.

Recorded results beyond those in docs/results.md, with plain local training:

                                    prior-rows    FedAvg        local-only    centralised   epsilon 2
    DINOv2, alpha 0.1      POST     .946 ± .019   .947 ± .011   .926 ± .017   .889 ± .004   .729 ± .026
                           GLOBAL   .848 ± .012   .762 ± .031   .262 ± .003   .892 ± .001   .617 ± .015
    DINOv2, alpha 0.5      POST     .929 ± .009   .915 ± .007   .866 ± .007   .891 ± .002   .613 ± .046
                           GLOBAL   .881 ± .009   .876 ± .022   .460 ± .020   .893 ± .001   .595 ± .035
    digits, ResNet-18      POST     .949 ± .012   .868 ± .007   .875 ± .024   .933 ± .005   .678 ± .059
                           GLOBAL   .901 ± .009   .723 ± .012   .358 ± .027   .931 ± .001   .342 ± .066

The default rate was not tuned on digits. There, the rates .001 and .03 give a GLOBAL of .851 ± .013 and .906 ± .003
(`--rows prior-rows@0.03`). The results on CIFAR-10 exceed BFLN's, but do not reproduce them: the encoders are
pretrained.
"""

import argparse
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import tomli_w

from bflnode.fl import runtime
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.partition import HeldOut, Spread, dirichlet, subset
from bflnode.fl.data.samples import Shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders import load_encoder, resolve_encoder
from bflnode.fl.loaders.datasets import read_records
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.loaders.texts import read_texts
from bflnode.fl.simulation.population import Population, load_embeddings
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import SamePool
from bflnode.node.experiments.results import last_rounds, read_rounds
from bflnode.node.experiments.run import make_configured_method, population_options
from bflnode.node.experiments.store import make_folder

SETTING = {"name": "encoders", "clients": 20, "rounds": 10, "evaluate_every": 10, "seeds": [1, 2, 3]}

CIFAR10 = {"dinov2-small": ((1250, 750), [0.1, 0.3, 0.5]), "resnet18": ((2500, 2000), [0.3])}
"""By encoder: the numbers of training and test images, and the alphas."""

ROWS = ("prior-rows", "fedavg", "local", "local@0.001", "centralised@0.001", "epsilon-2")
"""METHOD or METHOD@LEARNING_RATE. `epsilon-2` is a task with a node's defaults, on a ledger."""


def options(encoder: str) -> LoadOptions:
    preprocessing = Preprocessing(encoder=resolve_encoder(encoder))
    columns = {"text": "text", "table": TableOptions(target="label")} if encoder == "minilm" else {}
    return LoadOptions(preprocessing=preprocessing, **columns)


def banking77(train: Path, test: Path) -> Shard:
    records = read_records("table", train, options("minilm"))
    used = replace(
        records.shard, train=subset(all_records(records.shard), 4000, 0), test=subset(records.shard.test, 1, 0)
    )
    tests = read_records("table", test, replace(options("minilm"), class_names=used.train.class_names)).encode()
    return replace(records.encode(used), test=all_records(tests))


def datasets(given: argparse.Namespace) -> Iterator[tuple[str, Shard, list[float]]]:
    for encoder in given.encoders if given.cifar10 else ():
        sizes, alphas = CIFAR10[encoder]
        yield "cifar10", load_embeddings("imagefolder", given.cifar10, options(encoder), *sizes), alphas
    if given.banking77:
        yield "banking77", banking77(*given.banking77), [0.3]
    if given.digits:
        yield "digits", load_embeddings("digits", None, options("resnet18")), [0.3]


def settings(row: str, encoder: str) -> dict[str, Any]:
    method, _, rate = row.partition("@")
    training = {"learning_rate": float(rate)} if rate else {}
    if method == "epsilon-2":
        columns = {"text": "text", "target": "label"} if encoder == "minilm" else {}
        return {"task": {"encoder": encoder, "epsilon": 2.0, "training": training, **columns}}
    entry = {"name": method} | ({"local_training": "plain"} if method == "local" else {})
    own = {"methods": [entry], "training": {"epochs": 5, **training}}
    return {"encoder": encoder, "chain": {"use": "never"}, **own}


def accuracies(whole: Shard, document: dict[str, Any], output: Path) -> str:
    """Run an experiment on the embeddings; returns the table cells for personalised and global accuracy."""
    content, file = tomli_w.dumps(SETTING | document).encode(), output / "experiment.toml"
    folder = make_folder(output, file, parse_experiment(content, file), content)
    experiment, unused = folder.experiment, subset(whole.train, whole.classes, 0)
    for plan in folder.plans:
        population = Population(
            population_options(experiment, plan.alpha, plan.seed),
            HeldOut(unused, unused, whole.test, whole),
            dirichlet(whole, plan.alpha, Spread(clients=experiment.clients, seed=plan.seed)),
            whole.preprocessing,
        )
        run = Run(folder, plan, make_configured_method(plan.entry), population, SamePool(population))
        list(run.rounds())
        run.save()
    by_alpha = last_rounds(read_rounds(folder), experiment.rounds).values()
    return " | ".join(
        " / ".join(f"{last[key].mean:.3f} ± {last[key].deviation:.3f}" for last in by_alpha)
        for key in ("post", "global")
    )


def encoding_cost(name: str, given: argparse.Namespace) -> str:
    """CPU time per record in three repetitions, without the cache and after a warm-up."""
    encoder = load_encoder(resolve_encoder(name))
    if name == "minilm":
        encode, records = encoder.encode_texts, read_texts(given.banking77[1], options(name)).texts[::12]
    else:
        encode, records = encoder.encode_images, np.random.default_rng(0).integers(0, 256, (8, 3, 32, 32), np.uint8)
    encode(records[:1])
    times_ms = []
    for _ in range(3):
        started = time.process_time()
        encode(records)
        times_ms.append(1000 * (time.process_time() - started) / len(records))
    return f"{min(times_ms):.0f} to {max(times_ms):.0f} CPU ms per record"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cifar10", type=Path, help="folder or archive with train/CLASS/IMAGE and test/CLASS/IMAGE")
    parser.add_argument("--encoders", nargs="+", choices=CIFAR10, default=list(CIFAR10), help="for CIFAR-10")
    parser.add_argument("--banking77", type=Path, nargs=2, help="training and test table with columns text and label")
    parser.add_argument("--digits", action="store_true", help="scikit-learn's digits with ResNet-18")
    parser.add_argument("--rows", nargs="+", default=ROWS, help="METHOD or METHOD@LEARNING_RATE")
    parser.add_argument("--no-timing", action="store_true", help="skip the measurement of the encoding cost")
    parser.add_argument("-o", dest="output", type=Path, required=True, help="folder for the runs")
    given = parser.parse_args()
    runtime.preload()
    for name, whole, alphas in datasets(given):
        encoder = whole.preprocessing.encoder.name
        print(f"\n{name}, {encoder}, {len(whole.train)} + {len(whole.test)} samples, alpha {alphas}")
        print("\n| method | personalised | global |\n|---|---|---|")
        for row in given.rows:
            cells = accuracies(whole, settings(row, encoder) | {"alphas": alphas}, given.output / name / encoder / row)
            print(f"| {row} | {cells} |", flush=True)
        if not given.no_timing:
            print(f"\nencoding: {encoding_cost(encoder, given)}", flush=True)


if __name__ == "__main__":
    main()
