"""Full-batch DP-SGD: training whose models are differentially private for each unit (a row, or a person's rows).

In each step every unit's gradient is clipped (see `clipping`), and their sum gets Gaussian noise (Abadi et al. 2016,
"Deep learning with differential privacy", algorithm 1). Deviations: a step takes all samples, not some by chance, and
has a single pass over them; plain gradient descent moves the model. That suits a client with few samples, and what it
tells is known exactly. Smaller steps on samples by chance, as many as go as far, add up to more noise by 2 to 7 % at
epsilon 2 (by Opacus' accountant, for 300 samples). Nothing else of the data may get into the model, so a label prior
stays out of training: what is particular here is fitted afterwards, to predict with at home (`own_model`). Importing
this imports torch.

Noise grows with the number of weights. So of a model with convolutions the decision layer alone is trained, and what it
starts from must have learnt to see on public images (Tramer and Boneh 2021, "Differentially private learning needs
better features").
"""

from dataclasses import dataclass, field, replace
from hashlib import sha256

import numpy as np
from torch import nn

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.models.architectures import Architecture
from bflnode.fl.models.inference import INFERENCE_BATCH, repeatable_torch, representations
from bflnode.fl.models.networks import Classifier, get_tensors, set_tensors
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.train.fine_tuning import own_model
from bflnode.fl.train.fitting import ProgressCallback, TrainingConfig
from bflnode.fl.train.local import measure, refuse_unfit_data, trainable
from bflnode.fl.train.site_round import RoundResult

from . import clipping
from .accounting import CLIP, noise_from

LARGEST_WEIGHT = float(np.finfo(np.float32).max)
"""Weights saturate here after the noise is added, so that no learning rate makes training fail."""

LARGEST_CODE = 1e4
"""What a sound model makes of an image is below 100; codes of a hostile one are cut, so that they can be trained on."""


@dataclass(frozen=True, slots=True)
class Privacy:
    """What hides a sample.

    Attributes:
        noise: standard deviation, as a multiple of `privacy.CLIP`; 0 hides nothing, for models that stay at home.
        secret: nobody else may know or guess it.
        count: the published noisy number of units, which divides the gradient sum. With 0 the exact number does, and
            the model reveals it; batches are not padded then (see `clipping`).
    """

    noise: float
    secret: bytes = field(repr=False)
    count: int = 0


def train_privately(
    architecture: Architecture,
    base: bytes,
    shard: Shard,
    config: TrainingConfig,
    privacy: Privacy,
    on_progress: ProgressCallback | None = None,
) -> RoundResult[Evaluation]:
    """Train a model on a client's own data by DP-SGD; accuracies are those of the client's own model.

    The noise is drawn from the secret and all that decides the gradients. So the same is never added to two sums, whose
    difference would be bare, and a client that trains once more sends the same model.

    Args:
        architecture: of the base model.
        base: canonical weights to start from.
        shard: the client's data.
        config: each epoch is one step, and batches, seed and optimiser count for nothing.
        privacy: how much noise, and from which secret.
        on_progress: called after each step.

    Raises:
        InvalidWeights: the base isn't canonical weights of the architecture.
        TrainingError: the data doesn't fit.
    """
    # A view of a table may have no rows. Failing would tell that to others, so its model is trained on noise alone.
    local = shard.train if len(shard.train) or not (shard.is_view and privacy.count) else shard.test
    refuse_unfit_data(architecture, local)
    with repeatable_torch(config.threads):
        classifier = architecture.load(trainable(architecture, base))
        part, train = _trained_part(classifier, local, is_padded=privacy.count > 0)
        _, test = _trained_part(classifier, shard.test, is_padded=False)
        received = measure(own_model(part, train), test)
        losses = learn_privately(
            part, train if local is shard.train else train.take(np.arange(0)), config, privacy, on_progress
        )
        post = measure(own_model(part, train), test)
    return RoundResult(get_tensors(classifier), losses, received, post)


def learn_privately(
    classifier: Classifier,
    data: LabelledData,
    config: TrainingConfig,
    privacy: Privacy,
    on_progress: ProgressCallback | None = None,
) -> tuple[float, ...]:
    """Train in place, within `inference.repeatable_torch`; arguments as in `train_privately`.

    Returns:
        The mean loss before each step, in nats.
    """
    classifier, data = _trained_part(classifier, data, is_padded=privacy.count > 0)
    secret, losses = _secret_of(classifier, data, config, privacy), list[float]()
    for step in range(1, config.epochs + 1):
        losses.append(_step(classifier, data, config, privacy, secret + step.to_bytes(8, "big")))
        if on_progress is not None:
            on_progress(step, config.epochs, losses[-1])
    return tuple(losses)


def _trained_part(classifier: Classifier, data: LabelledData, *, is_padded: bool) -> tuple[Classifier, LabelledData]:
    """What is trained of a classifier, which is all of dense layers, and the data as it sees them."""
    layers = [layer for layer in classifier.modules() if [*layer.parameters(recurse=False)]]
    if all(isinstance(layer, nn.Linear) for layer in layers):
        return classifier, data
    batches = (data.inputs[start : start + INFERENCE_BATCH] for start in range(0, len(data), INFERENCE_BATCH))
    embeddings = [representations(classifier, clipping.padded(batch) if is_padded else batch) for batch in batches]
    codes = np.nan_to_num(np.concatenate(embeddings)[: len(data)]).clip(-LARGEST_CODE, LARGEST_CODE)
    return Classifier(nn.Flatten(), classifier.decision), replace(data, inputs=codes.reshape(len(data), 1, 1, -1))


def _secret_of(classifier: Classifier, data: LabelledData, config: TrainingConfig, privacy: Privacy) -> bytes:
    digest = sha256(privacy.secret)
    for tensor in (*get_tensors(classifier).values(), np.ascontiguousarray(data.inputs), data.labels):
        digest.update(f"{tensor.dtype} {tensor.shape}".encode())
        digest.update(np.ascontiguousarray(tensor).data)
    digest.update(f"{config.learning_rate!r} {config.epochs} {privacy.noise!r}".encode())
    if privacy.count:
        digest.update(f" count {privacy.count}".encode())
    if data.units is not None:
        digest.update(b" units " + data.units.tobytes())
    return digest.digest()


def _step(classifier: Classifier, data: LabelledData, config: TrainingConfig, privacy: Privacy, secret: bytes) -> float:
    """Move the model by one step; returns the mean loss before it, in nats."""
    total, loss = clipping.clipped_sum(classifier, data, is_padded=privacy.count > 0)
    divisor = privacy.count or unit_count(data)
    elements = sum(gradient.size for gradient in total.values())
    drawn = CLIP * privacy.noise * noise_from(secret, elements)
    moved = get_tensors(classifier)
    for name, gradient in total.items():
        own, drawn = drawn[: gradient.size], drawn[gradient.size :]
        step = config.learning_rate * (gradient + own.reshape(gradient.shape)) / divisor
        moved[name] = (moved[name].astype(np.float64) - step).clip(-LARGEST_WEIGHT, LARGEST_WEIGHT).astype(np.float32)
    set_tensors(classifier, moved)
    return loss / max(1, len(data))
