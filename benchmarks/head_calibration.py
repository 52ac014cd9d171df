"""The calibration of encoder heads, before and after temperature scaling, beside pooled logistic regression.

    OMP_NUM_THREADS=1 python -m benchmarks.head_calibration EMBEDDINGS.npz [...] [--learning-rates 0.01 0.002]

A file has `x`, the result of `Encoder.encode_images` or `encode_texts`, and `y`, the class numbers. `site` may name
each sample's site; otherwise four sites of unequal size get mild label skew. A site trains on 56 % of its samples. Its
test split of 14 % chooses the served model and the temperature, and the other 30 % give all scores. With
`--small-sites 40`, ten sites with label skew each train on 32 samples, test on 8, and are scored on all their others.
The task has an encoder's defaults. Heads are scored from their safetensors bytes, with NumPy. Every further learning
rate is also compared with the first, paired by seed.

The manual's figures are for ResNet-18 on all 2,533 images of Office-Caltech with its four sources as sites and on 1,600
random test images of CIFAR-10, and for MiniLM on 2,400 texts of Banking77.
"""

import argparse
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from safetensors.numpy import load
from scipy.optimize import minimize_scalar
from scipy.special import log_softmax
from scipy.stats import sem
from sklearn.linear_model import LogisticRegression

from benchmarks.served_model import ROUNDS, train
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, numbered_classes
from bflnode.fl.scoring.model_choice import choose_between
from bflnode.fl.scoring.verdict import Measured
from bflnode.fl.tensors.weights import serialize
from bflnode.fl.train.prior import folded_tensors, with_site_rates
from bflnode.node.tasks.task_file import ENCODER_TRAINING

SITE_WEIGHTS = (3.52, 3.04, 0.96, 0.48)
"""Dirichlet parameters of a class's spread over the sites, in the proportions of Office-Caltech's sources."""

SMALL_SITE_WEIGHTS = (1.0,) * 10

ABSENT_LOGIT = -1e6
"""Rules out a class that no site has trained on. A sample of such a class dominates the log loss."""

Scores = dict[str, list[float]]


def partition(path: Path, seed: int, small_sites: int) -> Iterator[tuple[Shard, LabelledData]]:
    """Each site's dataset, and its new samples. `small_sites` is the size of a dataset, or 0 for large sites."""
    stored, random = np.load(path), np.random.default_rng(seed)
    data = LabelledData(stored["x"], stored["y"].astype(np.int64), numbered_classes(stored["y"].max() + 1))
    if "site" in stored and not small_sites:
        sites = stored["site"]
    else:
        shares = random.dirichlet(SMALL_SITE_WEIGHTS if small_sites else SITE_WEIGHTS, data.classes)
        sites = np.array([random.choice(shares.shape[1], p=shares[label]) for label in data.labels])
    for site in np.unique(sites):
        rows = random.permutation(np.flatnonzero(sites == site))
        size = min(small_sites or len(rows), int(0.7 * len(rows)))
        training, test, new = map(data.take, np.split(rows, [int(0.8 * size), size]))
        yield Shard(training, test), new


def flat(data: LabelledData) -> NDArray[Any]:
    return np.asarray(data.inputs, np.float64).reshape(len(data), -1)


def file_logits(file: bytes, data: LabelledData) -> NDArray[Any]:
    tensors = load(file)
    return np.asarray(flat(data) @ tensors["decision.weight"].T + tensors["decision.bias"])


def log_loss(logits: NDArray[Any], labels: NDArray[Any]) -> float:
    return float(-log_softmax(logits, axis=1)[np.arange(len(labels)), labels].mean())


def temperature(logits: NDArray[Any], labels: NDArray[Any]) -> float:
    """As in the manual."""
    return float(minimize_scalar(lambda value: log_loss(logits / value, labels), bounds=(1, 10)).x)


def run(path: Path, seed: int, learning_rate: float, rounds: int, small_sites: int) -> Scores:
    """For each model, over all sites' new samples: accuracy in percent, log loss, errors at 99 % or more, errors."""
    shards, new = zip(*partition(path, seed, small_sites), strict=True)
    settings: dict[str, Any] = {
        "architecture": "linear",
        "rounds": rounds,
        "training": {"learning_rate": learning_rate},
    }
    task, personalised = train(shards, seed, task={"min_steps": 0}, **settings)  # a task with an encoder has none
    _, alone = train(shards, seed, methods=[{"name": "local", "min_steps": 0}], **settings)
    everybody = concatenated([shard.train for shard in shards])
    pooled = LogisticRegression(max_iter=200).fit(flat(everybody), everybody.labels)
    outputs = defaultdict(list)
    for shard, unseen, own, local in zip(shards, new, personalised, alone, strict=True):
        result = with_site_rates(task.result, shard.train, smooths_rates=True)
        models: dict[str, Any] = {"personalised": own, "global": result, "local-only": local}
        files = {name: serialize(folded_tensors(model)) for name, model in models.items()}
        tested = {name: Measured.of(file_logits(file, shard.test), shard.test) for name, file in files.items()}
        served, *rivals = files
        for rival in rivals:
            served = choose_between((served, tested[served]), (rival, tested[rival]), is_table=False)
        for name, file in (files | {"served": files[served]}).items():
            outputs[name].append(file_logits(file, unseen))
        divisor = temperature(file_logits(files[served], shard.test), shard.test.labels)
        outputs["served, scaled"].append(outputs["served"][-1] / divisor)
        pooled_logits = np.full((len(unseen), unseen.classes), ABSENT_LOGIT)
        pooled_logits[:, pooled.classes_] = pooled.predict_log_proba(flat(unseen))
        outputs["pooled regression"].append(pooled_logits)
    return {name: scores(np.concatenate(logits), concatenated(new).labels) for name, logits in outputs.items()}


def scores(logits: NDArray[Any], labels: NDArray[Any]) -> list[float]:
    is_wrong, is_sure = logits.argmax(axis=1) != labels, log_softmax(logits, axis=1).max(axis=1) >= np.log(0.99)
    return [100 * (1 - is_wrong.mean()), log_loss(logits, labels), (is_wrong & is_sure).sum(), is_wrong.sum()]


def print_rows(title: str, runs: list[Scores]) -> None:
    """Means ± their standard errors over the seeds, and the errors of all seeds."""
    for name in runs[0]:
        accuracy, loss, sure, wrong = np.transpose([one[name] for one in runs])
        cells = f"{accuracy.mean():.1f} ± {sem(accuracy):.1f} | {loss.mean():.2f} ± {sem(loss):.2f}"
        print(f"| {title} | {name} | {cells} | {sure.sum():.0f} of {wrong.sum():.0f} |", flush=True)


def print_differences(title: str, runs: list[Scores], reference: list[Scores]) -> None:
    """Mean paired differences ± their standard errors over the seeds."""
    for name in ("personalised", "global", "local-only", "served"):
        accuracy, loss, *_ = np.subtract([one[name] for one in runs], [one[name] for one in reference]).T
        cells = f"{accuracy.mean():+.1f} ± {sem(accuracy):.1f} | {loss.mean():+.2f} ± {sem(loss):.2f}"
        print(f"| {title} | {name} | {cells} | |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=Path, nargs="+")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--learning-rates", type=float, nargs="+", default=[ENCODER_TRAINING["learning_rate"]])
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    parser.add_argument("--small-sites", type=int, default=0, metavar="SAMPLES")
    options = parser.parse_args()
    print("| data | model | accuracy, % | log loss | errors at 99 % or more |")
    for path in options.files:
        runs, first = {}, options.learning_rates[0]
        for rate in options.learning_rates:
            runs[rate] = [run(path, seed, rate, options.rounds, options.small_sites) for seed in options.seeds]
            print_rows(f"{path.stem}, {rate}", runs[rate])
            if rate != first:
                print_differences(f"{path.stem}, {rate} minus {first}", runs[rate], runs[first])


if __name__ == "__main__":
    main()
