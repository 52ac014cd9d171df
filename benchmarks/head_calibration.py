"""The calibration of encoder heads, before and after temperature scaling, beside pooled logistic regression.

    OMP_NUM_THREADS=1 python -m benchmarks.head_calibration EMBEDDINGS.npz [...] [--learning-rate 0.002]

A file has `x`, the result of `Encoder.encode_images` or `encode_texts`, and `y`, the class numbers. `site` may name
each sample's site; otherwise four sites of unequal size get mild label skew. A site trains on 56 % of its samples. Its
test split of 14 % chooses the served model and the temperature, and the other 30 % give all scores. The task has an
encoder's defaults and one cluster, as with Shapley pay. Heads are scored from their safetensors bytes, with NumPy.

The manual's figures are for ResNet-18 on all 2,533 images of Office-Caltech with its four sources as sites, on 1,600
random test images of CIFAR-10 and on the first 1,200 of Fashion-MNIST, and for MiniLM on 2,400 texts of Banking77.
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

from benchmarks.served_model import train
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, numbered_classes
from bflnode.fl.scoring.model_choice import choose_between
from bflnode.fl.scoring.verdict import Measured
from bflnode.fl.tensors.weights import serialize
from bflnode.fl.train.prior import folded_tensors, with_site_rates
from bflnode.node.tasks.task_file import LINEAR_LEARNING_RATE

SITE_WEIGHTS = (3.52, 3.04, 0.96, 0.48)
"""Dirichlet parameters of a class's spread over the sites, in the proportions of Office-Caltech's sources."""


def partition(path: Path, seed: int) -> Iterator[tuple[Shard, LabelledData]]:
    """Each site's dataset, and its new samples."""
    stored, random = np.load(path), np.random.default_rng(seed)
    data = LabelledData(stored["x"], stored["y"].astype(np.int64), numbered_classes(stored["y"].max() + 1))
    if "site" in stored:
        sites = stored["site"]
    else:
        shares = random.dirichlet(SITE_WEIGHTS, data.classes)
        sites = np.array([random.choice(len(SITE_WEIGHTS), p=shares[label]) for label in data.labels])
    for site in np.unique(sites):
        rows = random.permutation(np.flatnonzero(sites == site))
        training, test, new = map(data.take, np.split(rows, [int(0.56 * len(rows)), int(0.7 * len(rows))]))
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


def run(path: Path, seed: int, learning_rate: float) -> dict[str, list[float]]:
    """For each model, over all sites' new samples: accuracy in percent, log loss, errors at 99 % or more, errors."""
    shards, new = zip(*partition(path, seed), strict=True)
    settings: dict[str, Any] = {"architecture": "linear", "training": {"learning_rate": learning_rate}}
    task, personalised = train(shards, seed, task={"min_steps": 0, "clusters": 1}, **settings)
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
        outputs["pooled regression"].append(pooled.decision_function(flat(unseen)))
    return {name: scores(np.concatenate(logits), concatenated(new).labels) for name, logits in outputs.items()}


def scores(logits: NDArray[Any], labels: NDArray[Any]) -> list[float]:
    is_wrong, is_sure = logits.argmax(axis=1) != labels, log_softmax(logits, axis=1).max(axis=1) >= np.log(0.99)
    return [100 * (1 - is_wrong.mean()), log_loss(logits, labels), (is_wrong & is_sure).sum(), is_wrong.sum()]


def print_rows(title: str, runs: list[dict[str, list[float]]]) -> None:
    """Means ± their standard errors over the seeds, and the errors of all seeds."""
    for name in runs[0]:
        accuracy, loss, sure, wrong = np.transpose([one[name] for one in runs])
        cells = f"{accuracy.mean():.1f} ± {sem(accuracy):.1f} | {loss.mean():.2f} ± {sem(loss):.2f}"
        print(f"| {title} | {name} | {cells} | {sure.sum():.0f} of {wrong.sum():.0f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=Path, nargs="+")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--learning-rate", type=float, default=LINEAR_LEARNING_RATE)
    options = parser.parse_args()
    print("| data | model | accuracy, % | log loss | errors at 99 % or more |")
    for path in options.files:
        print_rows(path.stem, [run(path, seed, options.learning_rate) for seed in options.seeds])


if __name__ == "__main__":
    main()
