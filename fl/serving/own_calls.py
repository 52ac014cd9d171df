"""Prediction and export of an own model: functions that `run_on_module` runs in the recipe's process.

`counts` is the label prior, or empty for none. That process may have only NumPy and torch.
"""

from collections.abc import Mapping, Sequence
from typing import Any, cast

import numpy as np
import torch
from torch import nn

from bflnode.fl.data.manifest import SEVERAL_INPUTS
from bflnode.fl.models.architectures import MASKED_BIAS
from bflnode.fl.models.batches import as_tensor
from bflnode.fl.models.inference import forward_in_batches, repeatable_torch
from bflnode.fl.models.own_batches import Arguments
from bflnode.fl.models.own_network import OwnClassifier, OwnModelError, without_added_axes
from bflnode.fl.models.own_scores import as_logits, ends_in_probabilities, scores_in
from bflnode.fl.tensors.bundles import unbundled
from bflnode.fl.tensors.weights import Tensors
from bflnode.fl.train.own_data import evaluation_batches
from bflnode.fl.train.own_site import OwnSite, Response, evaluate_model, own_loss_pass
from bflnode.fl.train.prior import WithPrior, folded_tensors, with_prior

from .constant_prediction import is_no_better_than_constant
from .export.own_model import own_file
from .export.program import EXAMPLES


def predict(site: OwnSite, tensors: Tensors, *, counts: Sequence[int], as_classes: bool = False) -> Response:
    """The outputs of the bundled `model` for the bundled `samples`; with `as_classes`, one logit per class."""
    parts = unbundled(tensors)
    inputs = cast(Any, parts["samples"]["inputs"])
    _require_one_input(site)
    site.network = site.network.checked(inputs, site.config.device)
    module = _module(site, parts["model"], counts, as_classes=as_classes).to(site.config.device)
    with repeatable_torch(site.config.threads):
        outputs = forward_in_batches(module, module, inputs)
        if as_classes and site.network.head is None:
            are_probabilities = ends_in_probabilities(module(as_tensor(inputs[:2]).to(site.config.device)))
            outputs = as_logits(torch.from_numpy(outputs), are_probabilities=are_probabilities).numpy()
    return {}, {"outputs": outputs}


def _require_one_input(site: OwnSite) -> None:
    """The requester may have had no samples, so only the site's data can tell."""
    form = site.network.hooks.form
    may_have_several = site.path is not None and (form.collate is not None or len(form.forward.names) > 1)
    if form.forward.required > 1 or (may_have_several and isinstance(site.data("train").inputs[:1], Arguments)):
        raise OwnModelError(SEVERAL_INPUTS)


def assess(site: OwnSite, tensors: Tensors, *, counts: Sequence[int]) -> Response:
    """The recipe's own metrics, and the test samples' `logits` and `labels`, or with an own loss their `losses`."""
    test = site.data("test")
    arrays: dict[str, Any] = {} if test.units is None else {"units": np.unique(test.units, return_inverse=True)[1]}
    with repeatable_torch(site.config.threads), torch.no_grad():
        if site.network.head is None:
            losses = _sample_losses(site, tensors)
            verdict = {"is_uninformative": _is_uninformative(site, tensors, losses)}
            report = evaluate_model(site, tensors)[0] | verdict
            return report, arrays | {"losses": losses} | _binary_labels(site, tensors)
        module = _module(site, tensors, counts).to(site.config.device)
        arrays |= {"logits": forward_in_batches(module, module, test.inputs), "labels": test.labels}
        return {"metrics": _own_metrics(site, module) if site.has_evaluate else {}}, arrays


def _binary_labels(site: OwnSite, tensors: Tensors) -> dict[str, Any]:
    """The test labels, if a model with its own loss has two classes."""
    if (scores := site.network.scores) is None or scores.classes != 2:
        return {}
    module = site.network.with_tensors(tensors).to(site.config.device)
    scored = own_loss_pass(module, site.data("test"), scores).scored if module.has_test_loss else None
    return {} if scored is None else {"binary_labels": scored[1]}


def _is_uninformative(site: OwnSite, tensors: Tensors, losses: Any) -> bool:
    module = site.network.with_tensors(tensors).to(site.config.device).eval()
    return is_no_better_than_constant(module, site.data("test"), site.network.scores, losses)


def _sample_losses(site: OwnSite, tensors: Tensors) -> Any:
    """Empty if the loss needs whole batches, as one that squeezes its arguments or contrasts samples does."""
    device = site.config.device
    module = site.network.with_tensors(tensors).to(device).eval()
    assert module.own_objective is not None, "a model without a head has its own loss"
    losses = []
    for _, batch in evaluation_batches(site.data("test"), 1, torch.device(device)):
        try:
            loss = module.own_objective(module, *batch)
        except (ValueError, RuntimeError, IndexError):
            return np.zeros(0, np.float32)
        losses.append(loss.item())
    return np.array(losses, np.float32)


def _own_metrics(site: OwnSite, module: OwnClassifier | WithPrior) -> dict[str, float]:
    """The recipe's `evaluate` expects its own class, so a hook adds the prior."""
    if not isinstance(module, WithPrior):
        return site.own_metrics(module.eval().model)
    classifier, log_prior = cast(OwnClassifier, module.classifier), module.log_prior.clamp(min=MASKED_BIAS)
    with classifier.decision.register_forward_hook(lambda _, __, logits: logits + log_prior):
        return site.own_metrics(classifier.eval().model)


def personalise(site: OwnSite, tensors: Tensors, *, counts: Sequence[int]) -> Response:
    """The exchanged tensors with the label prior in the head's bias."""
    try:
        return {}, folded_tensors(_module(site, tensors, counts))
    except ValueError as error:
        raise OwnModelError(str(error)) from None


def state_dict(site: OwnSite, tensors: Tensors, *, counts: Sequence[int]) -> Response:
    """All tensors of the user's class, including frozen and tied ones."""
    _, folded = personalise(site, tensors, counts=counts)
    return {}, site.network.with_tensors(folded).model.state_dict()


def export(site: OwnSite, tensors: Tensors, *, counts: Sequence[int], form: str, about: dict[str, Any]) -> Response:
    """A program's file, padded into an int64 array. `about["input_shape"]` is needed only at a site without data."""
    _require_one_input(site)
    module: nn.Module = _module(site, tensors, counts)
    if site.path is None:
        example = torch.zeros((EXAMPLES, *about["input_shape"]))
    else:  # a program stores its example, so only the type and the shape of a real sample may be used
        first: Any = site.data("train").inputs[:1]
        sample = (as_tensor(first) if isinstance(first, np.ndarray) else first)[0]
        example = sample.new_zeros((EXAMPLES, *sample.shape))
    example = without_added_axes(example, site.network.sample_shape)
    output = "outputs"
    if site.network.head is not None:
        module, output = nn.Sequential(module, nn.Softmax(dim=1)), "probabilities"
    content = own_file(module, example, output, form, about)
    return {"size_bytes": len(content)}, {"file": np.frombuffer(content + bytes(-len(content) % 8), "<i8")}


def _module(
    site: OwnSite, tensors: Tensors, counts: Sequence[int], *, as_classes: bool = False
) -> OwnClassifier | WithPrior:
    classifier = site.network.with_tensors(tensors)
    classifier.register_forward_hook(lambda _, __, output: _one_tensor(output, as_classes=as_classes))
    return with_prior(classifier, counts) if counts else classifier


def _one_tensor(output: object, *, as_classes: bool) -> torch.Tensor:
    found = scores_in(output) if as_classes or isinstance(output, Mapping) else output
    if not isinstance(found, torch.Tensor):
        raise OwnModelError(f"the model returns a {type(output).__name__}, not one tensor: use `bflnode.load_model`")
    return found
