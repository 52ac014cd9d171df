"""Private encoder heads from class means beside training alone, with a node's engine, accounting, noise and blend.

    python -m benchmarks.private_heads --banking77 TRAIN.csv TEST.csv --cifar10 IMAGE_FOLDER --fashion-mnist FOLDER
    python -m benchmarks.private_heads --embeddings FILE.npz

Fetch the built-in encoders first. Encoding takes about ten CPU minutes; `--save FOLDER` keeps the embeddings for
`--embeddings`. The tasks then take about a CPU minute for Banking77, and seconds for the others.

Each task has 20 sites (Dirichlet label skew, alpha 0.3) and epsilon 2 at delta 1e-5, including the published counts.
It runs in one process, without masks, which would cancel. A site's accuracy is measured on all test samples, weighted
by the classes of its own test partition. "Alone" is the better mean of two local models: scikit-learn's logistic
regression, and the blend without the global head. The expected calibration error (ECE) has ten equal bins.

                                  training   test    encoder
    Banking77                     4,002      3,080   MiniLM
    CIFAR-10                      1,250      750     DINOv2 at 112 px
    Fashion-MNIST, not tuned on   2,000      1,000   ResNet-18 at 96 px
"""

import argparse
import csv
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.partition import Spread, dirichlet
from bflnode.fl.data.samples import LabelledData, Shard, numbered_classes
from bflnode.fl.encoders import load_encoder, resolve_encoder
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.scoring.evaluation import log_probabilities
from bflnode.fl.sums.class_means.blend import blended, local_only
from bflnode.fl.sums.class_means.engine import ClassMeansEngine
from bflnode.fl.sums.class_means.sums import EMBEDDING_NORM
from bflnode.fl.sums.engine import RoundResult
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.tensors.weights import Tensors

from .tabular_network import EPSILON, run_rounds

Noise = Literal["local", "shared"]
Arrays = dict[str, NDArray[np.generic]]

SITES, ALPHA, BINS = 20, 0.3, 10


def run_task(
    sites: Sequence[Shard], noise: Noise, seed: int, *, epsilon: float = EPSILON, rounds: Sequence[int] = (1, 2, 3)
) -> RoundResult:
    """The result of a task in which only these rounds succeed."""
    engine = ClassMeansEngine(sites[0].classes, sites[0].input_shape[-1])
    *_, result = run_rounds(engine, sites, noise, seed, rounds, epsilon)
    return result


def logistic(train: LabelledData) -> Tensors:
    """Logistic regression at one site, with C = 100 on centred embeddings of unit length."""
    from sklearn.linear_model import LogisticRegression

    inputs, present = train.inputs.reshape(len(train), -1) / EMBEDDING_NORM, np.unique(train.labels)
    weight = np.zeros((train.classes, inputs.shape[1]))
    bias = -30.0 * ~np.isin(np.arange(train.classes), present)
    if len(present) > 1:
        with warnings.catch_warnings(action="ignore"):
            fit = LogisticRegression(C=100, tol=3e-4, max_iter=200).fit(inputs - inputs.mean(axis=0), train.labels)
        rows = present[-len(fit.coef_) :]
        weight[rows], bias[rows] = fit.coef_, fit.intercept_ - fit.coef_ @ inputs.mean(axis=0)
    return {"decision.bias": bias, "decision.weight": weight / EMBEDDING_NORM}


def scores(models: Sequence[Tensors], histograms: Sequence[Sequence[int]], test: LabelledData) -> tuple[NDArray, float]:
    """Each model's accuracy for its distribution of classes, and the calibration error of all together."""
    accuracies, gaps = [], np.zeros(BINS)
    for model, histogram in zip(models, np.array(histograms), strict=True):
        rows = test.take(np.flatnonzero(histogram[test.labels]))
        weights = (histogram / histogram.sum() / test.histogram())[rows.labels]
        probabilities = np.exp(log_probabilities(linear_outputs(model, rows.inputs)))
        is_right, confidence = probabilities.argmax(axis=1) == rows.labels, probabilities.max(axis=1)
        accuracies.append(weights @ is_right)
        bins = np.minimum(BINS * confidence, BINS - 1).astype(int)
        gaps += np.bincount(bins, weights * (confidence - is_right), BINS)
    return np.array(accuracies), float(np.abs(gaps).sum() / len(models))


def measure(whole: Shard, seed: int) -> dict[str, float]:
    """The figures of one partition."""
    parts = dirichlet(whole, ALPHA, Spread(clients=SITES, seed=seed))
    sites = [Shard(whole.train.take(part.train), whole.test.take(part.test)) for part in parts]
    histograms = [site.test.histogram() for site in sites]
    baselines = (
        scores([fit(site.train) for site in sites], histograms, whole.test)[0] for fit in (local_only, logistic)
    )
    alone = max(baselines, key=np.mean)
    found = {"alone": alone.mean()}
    for noise in ("shared", "local"):
        model = run_task(sites, noise, seed).model
        own, error = scores([blended(model, site.train) for site in sites], histograms, whole.test)
        overall, overall_error = scores([model], [whole.test.histogram()], whole.test)
        found |= {
            f"{noise} noise, personalised": own.mean(),
            f"{noise} noise, personalised less alone": own.mean() - alone.mean(),
            f"{noise} noise, personalised ECE": error,
            f"{noise} noise, sites that lose over 0.01": np.mean(own - alone < -0.01),
            f"{noise} noise, global": overall[0],
            f"{noise} noise, global ECE": overall_error,
        }
    return found


def banking77(train: Path, test: Path) -> Arrays:
    """Two of every five training texts, and all test texts."""
    encoder, arrays = load_encoder(resolve_encoder("minilm")), {}
    for part, path in (("train", train), ("test", test)):
        with path.open(newline="", encoding="utf-8") as file:
            rows = [row for index, row in enumerate(list(csv.reader(file))[1:]) if part == "test" or index % 5 < 2]
        arrays[f"x_{part}"] = encoder.encode_texts([row[0] for row in rows])
        arrays[f"y_{part}"] = np.unique([row[1] for row in rows], return_inverse=True)[1]
    return arrays


def images(whole: Shard, name: str, pixels: int, counts: tuple[int, int]) -> Arrays:
    """Equally many images of each class."""
    encoder, arrays = load_encoder(resolve_encoder(name)), {}
    encoder.spec = replace(encoder.spec, size=pixels)
    for part, data, count in zip(("train", "test"), (whole.train, whole.test), counts, strict=True):
        order = np.random.default_rng(0).permutation(len(data))
        rows = np.concatenate(
            [order[data.labels[order] == one][: count // data.classes] for one in range(data.classes)]
        )
        arrays[f"x_{part}"], arrays[f"y_{part}"] = encoder.encode_images(data.inputs[rows]), data.labels[rows]
    return arrays


def datasets(given: argparse.Namespace) -> Iterator[tuple[str, Arrays]]:
    if given.banking77:
        yield "banking77", banking77(*given.banking77)
    if given.cifar10:
        yield "cifar10", images(load("imagefolder", given.cifar10, LoadOptions()), "dinov2-small", 112, (1250, 750))
    if given.fashion_mnist:
        yield "fashion", images(load("fashion-mnist", given.fashion_mnist, LoadOptions()), "resnet18", 96, (2000, 1000))
    for path in given.embeddings:
        yield path.stem, dict(np.load(path))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--banking77", type=Path, nargs=2, help="training and test table: text, then label")
    parser.add_argument("--cifar10", type=Path, help="folder or archive with train/CLASS/IMAGE and test/CLASS/IMAGE")
    parser.add_argument("--fashion-mnist", type=Path, help="folder with the four IDX files")
    parser.add_argument("--embeddings", type=Path, nargs="+", default=(), help="files that --save has written")
    parser.add_argument("--save", type=Path, help="existing folder for the embeddings")
    parser.add_argument("--seeds", type=int, nargs="+", default=(1, 2, 3), help="of the partition and the noise")
    given = parser.parse_args()
    for name, arrays in datasets(given):
        if given.save:
            np.savez(given.save / f"{name}.npz", **arrays)
        classes = numbered_classes(int(arrays["y_train"].max()) + 1)
        whole = Shard(*(LabelledData(arrays[f"x_{part}"], arrays[f"y_{part}"], classes) for part in ("train", "test")))
        runs = [measure(whole, seed) for seed in given.seeds]
        print(f"\n{name}: mean ± standard deviation over the seeds {list(given.seeds)}")
        for key in runs[0]:
            values = [run[key] for run in runs]
            print(f"{key:45} {np.mean(values):.4f} ± {np.std(values, ddof=len(runs) > 1):.4f}", flush=True)


if __name__ == "__main__":
    main()
