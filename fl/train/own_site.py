"""A site's work on a user's own model: functions that `recipes.own_model.run_on_module` runs in the recipe's process.

They only unpack arguments and pack results. Training is that of `site_round`. Importing this imports torch.
"""

import json
import random
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from functools import partial
from math import inf, nan
from pathlib import Path
from typing import Any, Protocol, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from bflnode.fl.data.samples import LabelledData, read_npz
from bflnode.fl.models.architectures import MASKED_BIAS
from bflnode.fl.models.batches import mixed_precision
from bflnode.fl.models.inference import as_errors, finite, inference_batch, repeatable_torch, representations
from bflnode.fl.models.networks import Classifier
from bflnode.fl.models.own_batches import BatchForm
from bflnode.fl.models.own_network import OwnClassifier, OwnModelError, OwnNetwork
from bflnode.fl.models.own_scores import ClassScores, as_logits, class_labels, scores_in
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS, evaluation_of
from bflnode.fl.scoring.metrics import Metrics, metrics_of
from bflnode.fl.support.characters import is_printable
from bflnode.fl.support.devices import FIXED_BATCHING, batching
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import Tensors

from .clipping import bounded
from .fitting import TrainingConfig
from .local import measure
from .own_data import batch_order, composing_loader, evaluation_batches, lazy_data
from .personalisation import MovingAverage
from .prior import WithPrior, with_site_rates
from .settings import SiteTraining
from .site_round import SiteRound

Response = tuple[dict[str, Any], Tensors]

MAX_LOGGED, MAX_LOGGED_NAME = 31, 64
"""Within the limits for a recipe's metrics."""


class OwnSite(Protocol):
    """A loaded recipe and one site's data, during one call.

    Attributes:
        network: the model. `data` checks it, and sets its input shape.
        state: a writable folder.
        path: the dataset's file or folder.
        config: the call's training settings, with the device that works.
        has_evaluate: whether the recipe has its own `evaluate`.
    """

    network: OwnNetwork
    state: Path
    path: Path | None
    config: TrainingConfig
    has_evaluate: bool

    def data(self, split: str) -> LabelledData:
        """The "train" or "test" samples."""

    def own_metrics(self, model: nn.Module) -> Metrics:
        """The result of the recipe's `evaluate` on the test split."""

    def warn(self, text: str) -> None:
        """Tell the node's owner that the result is affected. The text must not quote data."""


def train_round(site: OwnSite, tensors: Tensors) -> Response:
    """`run_round` with plain training."""
    return run_round(site, tensors, settings={}, share=1.0, age=1)


def run_round(
    site: OwnSite,
    tensors: Tensors,
    *,
    settings: dict[str, Any],
    share: float,
    age: int,
    is_consumed: bool = False,
    deferral: dict[str, Any] | None = None,
) -> Response:
    """One round, from the bundled models `start`, `before` and `average` to `trained`, `personal` and `average`.

    `settings` has the fields of `SiteTraining`; `share` is as in `SiteRound.run`; `age` is the moving average's.
    With `is_consumed`, `tensors` is a dict that is emptied, so that `before` takes no memory during training.

    `deferral` has the fields of `own_model.Deferral`, and leaves a classifier's rest to `run_personalisation`.
    """
    current = _site_round(site, settings)
    models = unbundled(tensors)
    if is_consumed:
        cast(dict[str, Any], tensors).clear()
    if (order := batch_order(current.data)) and order.batch_size != site.config.batch_size:
        site.warn(f"training uses the DataLoader's batch size {order.batch_size}, not the task's batch_size")
    logged: dict[str, float] = {}
    result = current.run(
        _bounded_start(site, models["start"]),
        partial(_test_report, site, current.training),
        before=models.pop("before", None),
        share=share,
        average=MovingAverage(models["average"], age) if "average" in models else None,
        defers_personalisation=deferral is not None,
        test_changes_module=site.has_evaluate or site.network.head is None,
        on_trained=lambda module: logged.update(_logged(site, cast(OwnClassifier, module))),
    )
    response: dict[str, Any] = {
        "received": result.received,
        "training": {"metrics": logged | {"loss": result.losses[-1]}, "samples": len(current.data)},
        "post": result.post or {"metrics": {}, "samples": 0},
    }
    if result.post is None and deferral and deferral["returns_generators"]:
        response["generators"] = _generator_states()
    return response, _in_file_order({"trained": result.trained, **({} if deferral else result.state)})


def run_personalisation(site: OwnSite, tensors: Tensors, *, settings: dict[str, Any], generators: str) -> Response:
    """The rest of a deferred `run_round`: from the bundled `start` and the new `average` to `personal` and its test.

    `generators` is from that round's response. The passes over augmented data then draw the numbers that follow.
    """
    current = _site_round(site, settings)
    models = unbundled(tensors)
    if generators:
        _restore_generators(generators)
    test = partial(_test_report, site, current.training)
    personal, report = current.run_personalisation(models["start"], models["average"], test)
    return report, _in_file_order({"personal": personal})


def _site_round(site: OwnSite, settings: dict[str, Any]) -> SiteRound:
    site.data("test")  # loading a split seeds the generators, and completes `site.network`
    train = site.data("train")
    return SiteRound(site.network, train, site.config, SiteTraining(**settings))


def _generator_states() -> str:
    """The global generators of Python, NumPy and PyTorch's CPU, which random augmentation draws from, as JSON."""
    states = random.getstate(), np.random.get_state(), torch.get_rng_state()
    return json.dumps(states, default=lambda array: array.tolist())


def _restore_generators(text: str) -> None:
    (version, words, gaussian), of_numpy, of_torch = json.loads(text)
    random.setstate((version, tuple(words), gaussian))
    np.random.set_state(tuple(of_numpy))
    torch.set_rng_state(torch.tensor(of_torch, dtype=torch.uint8))


def evaluate_model(
    site: OwnSite, tensors: Tensors, *, has_prior: bool = False, smooths_rates: bool = False
) -> Response:
    """The metrics on the test split, optionally with the class rates of the training split; see `SiteTraining`."""
    site.data("test")  # which completes `site.network`
    module = site.network.with_tensors(bounded(site.network, tensors)).to(site.config.device)
    with repeatable_torch(site.config.threads):
        return _test_report(site, SiteTraining(has_prior=has_prior, smooths_rates=smooths_rates), module), {}


def _test_report(site: OwnSite, training: SiteTraining, module: Classifier) -> dict[str, Any]:
    """Evaluate a module on the test split, also with the recipe's `evaluate`, which may change it."""
    assert isinstance(module, OwnClassifier), "the site's network has built it"
    test = site.data("test")
    if site.network.head is None:
        metrics = own_loss_metrics(module, test, site.network.scores, _own_metrics(site, module))
        return {"metrics": metrics, "samples": len(test)}
    adjusted = None
    if training.has_prior:
        adjusted = with_site_rates(module, site.data("train"), smooths_rates=training.smooths_rates)
    evaluation = measure(module if adjusted is None else adjusted, test)
    metrics = _own_metrics(site, module, adjusted) | metrics_of(evaluation)
    return {"metrics": metrics, "samples": evaluation.samples, "evaluation": asdict(evaluation)}


def validation_loss(site: OwnSite, tensors: Tensors, *, worst: float = MAX_SAMPLE_LOSS) -> Response:
    """The loss on the arrays `x_test` and `y_test`, which bypass `load_data`. `worst` bounds a sample's log loss."""
    arrays = read_npz(cast(Path, site.path), ("x_test", "y_test", "targets_test"))
    if not {"x_test", "y_test"} <= arrays.keys():
        raise OwnModelError("the validation set lacks x_test or y_test: save the model's inputs and labels so")
    hooks = replace(site.network.hooks, form=BatchForm())  # the arrays are batches already
    pairs = arrays["x_test"], arrays.get("targets_test", arrays["y_test"])
    data = lazy_data(pairs, replace(site.network, hooks=hooks))
    module = site.network.with_tensors(tensors)
    with repeatable_torch(threads=1), batching(FIXED_BATCHING):
        loss = mean_loss(module, data) if site.network.head is None else measure(module, data, worst).loss
    return {"metrics": {"loss": loss}}, {}


def count_classes(site: OwnSite, _: Tensors) -> Response:
    """The number of training samples in each class."""
    return {}, {"counts": np.array(site.data("train").histogram(), np.int64)}


def embed(site: OwnSite, tensors: Tensors) -> Response:
    """The embeddings of the bundled `probe`'s `inputs` under the bundled `model`."""
    parts = unbundled(tensors)
    with repeatable_torch(threads=1), batching(FIXED_BATCHING):
        found = representations(site.network.with_tensors(parts["model"]), cast(Any, parts["probe"]["inputs"]))
    return {}, {"embeddings": found}


@dataclass(frozen=True, slots=True)
class OwnLossPass:
    """The mean of the user's own loss, and for a classifier the samples' logits and labels."""

    loss: float
    scored: tuple[NDArray[np.float32], NDArray[np.int64]] | None = None

    def metrics(self, *, is_strict: bool = False) -> Metrics:
        """The loss, and a classifier's accuracy and AUC; `is_strict` as in `local.measure`."""
        if not self.scored:
            return {"loss": self.loss}
        found, labels = self.scored
        evaluation = evaluation_of(as_errors(found, labels) if is_strict else finite(found), labels)
        return metrics_of(evaluation) | {"loss": self.loss}


def own_loss_metrics(
    module: OwnClassifier, test: LabelledData, scores: ClassScores | None, own: Metrics, *, is_strict: bool = False
) -> Metrics:
    """The test metrics of a model with its own loss. `own` has those of the recipe's `evaluate`, which prevail."""
    if ("loss" in own and not scores) or not getattr(module, "has_test_loss", True):  # a mixture of models lacks it
        return own
    return own_loss_pass(module, test, scores).metrics(is_strict=is_strict) | own


def mean_loss(module: OwnClassifier, data: LabelledData) -> float:
    """The user's own loss, averaged over batches."""
    return own_loss_pass(module, data, None).loss


def own_loss_pass(
    module: OwnClassifier, data: LabelledData, scores: ClassScores | None, *, max_samples: float = inf
) -> OwnLossPass:
    """Run the user's own loss in evaluation mode, and collect any class scores on the way.

    Larger data than `max_samples` is read in a fixed random order, up to the batch that reaches this number.
    """
    assert module.own_objective is not None, "a classifier has an evaluation instead"
    device, total, count = next(module.eval().parameters()).device, 0.0, 0
    outputs: list[Any] = []
    logits, labels = [], []
    with torch.no_grad(), ExitStack() as hooks:
        if scores is not None:
            layer = module.model.get_submodule(scores.layer)
            hooks.enter_context(layer.register_forward_hook(lambda _, __, output: outputs.append(output)))
        loader = composing_loader(data)  # its loss compares a batch's samples, which sorted data would make alike
        limit = loader.batch_size if loader else inference_batch(module, data.inputs)
        is_mixed = loader is not None or len(data) > max_samples
        for size, batch in evaluation_batches(data, limit, device, is_mixed=is_mixed):
            with mixed_precision(device):
                total += module.own_objective(module, *batch).item() * size
            if scores and (found := class_labels(module.targets_of(*batch), scores.classes)) is not None:
                if not -len(outputs) <= scores.call < len(outputs):  # the step has made fewer calls for this batch
                    scores = None
                    continue
                output = outputs[scores.call]
                rows = cast(torch.Tensor, output if isinstance(output, torch.Tensor) else scores_in(output))
                rows = rows.reshape(len(found), -1)
                logits.append(as_logits(rows, are_probabilities=scores.are_probabilities).numpy(force=True))
                labels.append(found.numpy(force=True))
            outputs.clear()
            count += size
            if count >= max_samples:
                break
    is_scored = labels and sum(map(len, labels)) == len(data)
    scored = (np.concatenate(logits), np.concatenate(labels)) if is_scored else None
    return OwnLossPass(total / count if count else nan, scored)


def _bounded_start(site: OwnSite, received: Tensors) -> Tensors:
    start = bounded(site.network, received)
    if changed := [name for name in start if start[name] is not received[name]]:
        site.warn(
            f"the received parameter {changed[0]} exceeds 2^20, and was clipped: "
            "look for a diverging site, or if the value is intended, initialise it that large in build_model"
        )
    return start


def _in_file_order(models: Mapping[str, Tensors]) -> Tensors:
    """The bundled models with sorted names, so that their files are written from start to end."""
    return bundled({name: dict(sorted(tensors.items())) for name, tensors in models.items()})


def _logged(site: OwnSite, module: OwnClassifier) -> Metrics:
    """The values of Lightning's `self.log` that a report can hold. Passes on the stand-in trainer's warning."""
    if "training_step" not in module.hooks.names:
        return {}
    if module.trainer().irregularity:
        site.warn(module.trainer().irregularity)
    means = module.trainer().logged_means()
    if not 0 <= means.get("accuracy", 0) <= 1:
        means["accuracy_percent"] = means.pop("accuracy")
    kept = [name for name in means if is_printable(name) and 0 < len(name) <= MAX_LOGGED_NAME][:MAX_LOGGED]
    if len(kept) < len(means):
        site.warn(
            f"of self.log, only {MAX_LOGGED} values with names of up to {MAX_LOGGED_NAME} characters are reported"
        )
    return {name: means[name] for name in kept}


def _own_metrics(site: OwnSite, module: OwnClassifier, adjusted: WithPrior | None = None) -> Metrics:
    """Call the recipe's `evaluate`, if it has one. It expects its own class, so a hook adds the prior."""
    if not site.has_evaluate:
        return {}
    with ExitStack() as hooks, torch.no_grad():
        if adjusted is not None:
            log_prior = adjusted.log_prior.clamp(min=MASKED_BIAS)
            hooks.enter_context(module.decision.register_forward_hook(lambda _, __, logits: logits + log_prior))
        return site.own_metrics(module.eval().model)
