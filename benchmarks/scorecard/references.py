"""Training alone, pooled training and FedAvg, in plain PyTorch and scikit-learn. No setting is tuned on any case.

Each training function returns its model's outputs for new inputs: logits (samples, classes), or values (samples, 1).
`classes` is 0 for a numeric target.
"""

import copy
import hashlib
import inspect
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path

import numpy as np
import sklearn
import torch
from sklearn.base import BaseEstimator
from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, RidgeCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn

from bflnode.models import architecture
from bflnode.storage.durable import atomic_file

from .cases import ScorecardError

BATCH_SIZE, LOCAL_EPOCHS = 32, 5
NETWORK_RATE, LINEAR_RATE = 0.001, 0.01
"""Adam's default, and the usual rate for a linear model on scaled inputs."""

WINDOW_STEPS, CONVERGED_LOSS, PATIENCE, MAX_WINDOWS = 50, 0.02, 5, 200
"""A network has converged when its mean training loss over a window is this low, or has not fallen by 1 % in so many
windows. Early stopping on a site's few test samples would give a noisier and often weaker reference."""

MIN_PROBABILITY = 1e-12


def cached(folder: Path, train: Callable[..., np.ndarray], *arguments: object) -> np.ndarray:
    """The result of a training function, stored under a hash of its arguments, this module and the libraries."""
    key = hashlib.sha256(inspect.getsource(sys.modules[__name__]).encode())
    for part in (torch.__version__, sklearn.__version__, train.__name__, *arguments):
        is_array = isinstance(part, np.ndarray)
        key.update(f"{part.dtype} {part.shape}".encode() + part.tobytes() if is_array else f"{part!r};".encode())
    path = folder / f"{key.hexdigest()[:32]}.npy"
    if not path.exists():
        outputs = train(*arguments)
        folder.mkdir(parents=True, exist_ok=True)
        with atomic_file(path) as file:
            np.save(file, outputs)
    return np.load(path)


def linear(inputs: np.ndarray, targets: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    """Logistic or ridge regression on a table. Missing values get the mean, and indicators keep their scale."""
    is_indicator = np.isin(inputs, (0, 1)).all(axis=0)
    scaler = make_pipeline(SimpleImputer(keep_empty_features=True), StandardScaler()).fit(inputs)
    inputs, new = (np.where(is_indicator, np.nan_to_num(rows), scaler.transform(rows)) for rows in (inputs, new))
    if classes:
        return logistic(inputs, targets, classes, new)
    return RidgeCV(np.logspace(-1, 3, 9)).fit(inputs, targets).predict(new)[:, None]


def logistic(inputs: np.ndarray, labels: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    return _logits(LogisticRegression(max_iter=2000).fit(inputs, labels), classes, new)


def boosting(inputs: np.ndarray, targets: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    if classes:
        return _logits(HistGradientBoostingClassifier(random_state=0).fit(inputs, targets), classes, new)
    return HistGradientBoostingRegressor(random_state=0).fit(inputs, targets).predict(new)[:, None]


def embedding_boosting(inputs: np.ndarray, labels: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    """Boosting with 16 bins, because the default 255 are slow with hundreds of continuous inputs."""
    return _logits(HistGradientBoostingClassifier(max_bins=16, random_state=0).fit(inputs, labels), classes, new)


def tfidf(texts: np.ndarray, labels: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    """Logistic regression on the TF-IDF of words and word pairs. Vectors of length 1 need a weaker penalty."""
    model = make_pipeline(TfidfVectorizer(ngram_range=(1, 2), sublinear_tf=True), LogisticRegression(C=10))
    return _logits(model.fit(texts, labels), classes, new)


def _logits(model: BaseEstimator, classes: int, new: np.ndarray) -> np.ndarray:
    probabilities = np.zeros((len(new), classes))
    probabilities[:, model.classes_] = model.predict_proba(new)
    return np.log(probabilities.clip(MIN_PROBABILITY))


def convolutional(images: np.ndarray, labels: np.ndarray, classes: int, new: np.ndarray) -> np.ndarray:
    """A small network, trained until it converges. It is defined here, so that it does not follow bflnode's default."""
    torch.manual_seed(0)
    layers = []
    for before, after in pairwise((images.shape[1], 16, 32, 64)):
        layers += [nn.Conv2d(before, after, 3, padding=1), nn.MaxPool2d(2), nn.GroupNorm(4, after), nn.ReLU()]
    model = nn.Sequential(*layers, nn.AdaptiveMaxPool2d(2), nn.Flatten(), nn.Linear(64 * 2 * 2, classes))
    model.to(memory_format=torch.channels_last)
    inputs, new_inputs = ((torch.from_numpy(part) - 0.5) / 0.25 for part in (images, new))
    return _outputs(_converged(model, inputs, torch.from_numpy(labels)), new_inputs)


def plain_loop(images: np.ndarray, labels: np.ndarray, model_id: str, new: np.ndarray) -> np.ndarray:
    """One of bflnode's architectures, trained until it converges."""
    model = _converged(_initial_model(model_id), torch.from_numpy(images), torch.from_numpy(labels))
    return _outputs(model, torch.from_numpy(new))


def _initial_model(model_id: str) -> nn.Module:
    torch.manual_seed(0)
    network = architecture(model_id)
    return network.load(network.initial_weights(seed=0)).to(memory_format=torch.channels_last).train()


def _converged(model: nn.Module, inputs: torch.Tensor, targets: torch.Tensor) -> nn.Module:
    optimiser, losses = torch.optim.Adam(model.parameters(), NETWORK_RATE, fused=True), []
    for _ in range(MAX_WINDOWS):
        batches = torch.randint(len(targets), (WINDOW_STEPS, BATCH_SIZE))
        losses.append(np.mean([_step(model, optimiser, inputs[batch], targets[batch]) for batch in batches]))
        has_stalled = len(losses) > PATIENCE and min(losses[-PATIENCE:]) > 0.99 * min(losses[:-PATIENCE])
        if losses[-1] < CONVERGED_LOSS or has_stalled:
            return model
    raise ScorecardError(f"a reference has not converged in {MAX_WINDOWS * WINDOW_STEPS} steps: raise MAX_WINDOWS")


def fedavg(
    inputs: np.ndarray, targets: np.ndarray, owners: np.ndarray, model_id: str, rounds: int, new: np.ndarray
) -> np.ndarray:
    """FedAvg (McMahan et al. 2017) with local Adam, on one of bflnode's architectures. `owners` numbers the sites."""
    is_numeric = targets.dtype.kind == "f"
    wanted = ((targets - targets.mean()) / targets.std()).astype(np.float32) if is_numeric else targets
    outputs = _outputs(next(_fedavg_models(inputs, wanted, owners, model_id, rounds)), torch.from_numpy(new))
    return outputs * targets.std() + targets.mean() if is_numeric else outputs


def fine_tuned_fedavg(
    inputs: np.ndarray, labels: np.ndarray, owners: np.ndarray, model_id: str, rounds: int, new: np.ndarray
) -> np.ndarray:
    """The logits of `fedavg`'s model, and of each site's after one more local update: (1 + sites, samples, classes)."""
    models = _fedavg_models(inputs, labels, owners, model_id, rounds)
    return np.stack([_outputs(model, torch.from_numpy(new)) for model in models])


def _fedavg_models(
    inputs: np.ndarray, targets: np.ndarray, owners: np.ndarray, model_id: str, rounds: int
) -> Iterator[nn.Module]:
    """The global model, and then each site's fine-tuned copy."""
    model = _initial_model(model_id)
    sites = [
        (torch.from_numpy(inputs[owners == one]), torch.from_numpy(targets[owners == one])) for one in np.unique(owners)
    ]
    rate = LINEAR_RATE if architecture(model_id).name == "linear" else NETWORK_RATE
    for _ in range(rounds):
        states = [_local_update(model, *site, rate).state_dict() for site in sites]
        model.load_state_dict(weighted_mean(states, [len(own) for own, _ in sites]))
    yield model
    yield from (_local_update(model, *site, rate) for site in sites)


def weighted_mean(states: Sequence[dict[str, torch.Tensor]], counts: Sequence[int]) -> dict[str, torch.Tensor]:
    pairs = list(zip(states, counts, strict=True))
    return {name: sum(state[name] * count for state, count in pairs) / sum(counts) for name in states[0]}


def _local_update(start: nn.Module, inputs: torch.Tensor, targets: torch.Tensor, rate: float) -> nn.Module:
    model = copy.deepcopy(start).train()
    optimiser = torch.optim.Adam(model.parameters(), rate, fused=True)
    for _ in range(LOCAL_EPOCHS):
        for batch in torch.randperm(len(targets)).split(BATCH_SIZE):
            _step(model, optimiser, inputs[batch], targets[batch])
    return model


def _step(model: nn.Module, optimiser: torch.optim.Optimizer, inputs: torch.Tensor, targets: torch.Tensor) -> float:
    optimiser.zero_grad()
    outputs = model(inputs)
    if targets.is_floating_point():
        loss = nn.functional.mse_loss(outputs[:, 0], targets)
    else:
        loss = nn.functional.cross_entropy(outputs, targets)
    loss.backward()
    optimiser.step()
    return loss.item()


def _outputs(model: nn.Module, inputs: torch.Tensor) -> np.ndarray:
    model.eval()
    with torch.no_grad():
        return torch.cat([model(batch) for batch in inputs.split(BATCH_SIZE)]).numpy()
