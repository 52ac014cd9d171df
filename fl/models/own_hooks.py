"""Finds the parts of training that a user's code replaces, and computes its loss. Importing this imports torch.

The requester finds the hooks once, and the task's manifest names them. Sites use exactly those, so a task that was
published without hooks keeps its training.
"""

import dis
import inspect
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from types import CodeType
from typing import Any

import torch
from torch import nn

from bflnode.fl.data.manifest import MAX_HEAD_CLASSES
from bflnode.fl.data.sample_trees import TARGET_NAMES

from .batches import Tree, full_precision, map_tensors
from .own_batches import Arguments, BatchForm, Parameters, call_model, tree_text
from .own_head import OwnModelError, logits_of
from .own_lightning import lightning_hooks, own_methods

MODEL_LOSS = "model_loss"
"""The model takes the targets and returns its loss, as those of Hugging Face do."""

CROSS_ENTROPY = "cross_entropy"
"""Plain cross-entropy, for a model without a loss and without a usable classifier head."""

FLOAT_TARGETS = "float_targets"
"""The user's targets were whole floats, which a dataset stores as class numbers."""

USER_ERRORS = (UserWarning, RuntimeError, ValueError, LookupError, AssertionError, TypeError, AttributeError)

_NO_GRAPH, _GRAPH, _INPUT_GRADIENTS = range(3)

_ARGUMENT_COUNTS = {"collate": (1,), "step": (2,), "optimiser": (1, 2)}

_OTHER_SPELLINGS = {"optimizer": "optimiser", "collate_fn": "collate"}


@dataclass(frozen=True, slots=True)
class Hooks:
    """The names of the hooks in use, and the recipe's functions among them. The default is a built-in network's."""

    names: tuple[str, ...] = ()
    form: BatchForm = field(default_factory=BatchForm)
    loss: Callable[..., Any] | None = None
    step: Callable[..., Any] | None = None
    optimiser: Callable[..., Any] | None = None

    def __deepcopy__(self, _: object) -> "Hooks":
        return self

    @property
    def has_own_loss(self) -> bool:
        """Whether the loss is another than bflnode's cross-entropy with its label prior."""
        return self.loss is not None or self.form.is_whole or not {MODEL_LOSS, CROSS_ENTROPY}.isdisjoint(self.names)

    def objective(self, module: Any, inputs: Tree, targets: Tree) -> torch.Tensor:
        """The loss of an `OwnClassifier` on one batch; raises `OwnModelError`."""
        if FLOAT_TARGETS in self.names and isinstance(targets, torch.Tensor):
            targets = targets.float()
        with warnings.catch_warnings():
            warnings.filterwarnings("error", "Using a target size")  # torch would broadcast, and fit a constant
            loss = self._step_loss if self.form.is_whole or MODEL_LOSS in self.names else self._output_loss
            value: torch.Tensor = with_needed_gradients(module, lambda given: loss(module, given, targets), inputs)
        return value

    def _step_loss(self, module: Any, inputs: Tree, targets: Tree) -> torch.Tensor:
        name = "step" if self.step else "training_step" if self.form.is_whole else "the model"
        if not hasattr(module, "shaped"):
            raise OwnModelError(f"this method mixes models, so {name} cannot give its loss: define loss instead")
        inputs = module.shaped(inputs)
        batch = inputs if targets is None else [inputs, targets]
        try:
            if self.step is not None:
                result = self.step(module.model, batch)
            elif self.form.is_whole:
                result = module.trainer().training_step(module.model, batch)
            else:
                result = call_model(module.model, inputs, **self._named_targets(inputs, targets))
        except (OwnModelError, torch.cuda.OutOfMemoryError):
            raise
        except USER_ERRORS as error:
            _refuse_unlabelled(name, error)
            raise OwnModelError(f"{name} fails on the batch {tree_text(batch)}: {error}") from error
        advice = "return the mean over the batch" if self.form.is_whole else "give each sample labels, or define step"
        return _scalar(result, f"{name} does not return a loss with one number: {advice}")

    def _named_targets(self, inputs: Tree, targets: Tree) -> dict[str, Tree]:
        forward = self.form.forward
        given = len(inputs.positional) if isinstance(inputs, Arguments) else 1
        return {forward.target: targets} if targets is not None and forward.target in forward.names[given:] else {}

    def _output_loss(self, module: nn.Module, inputs: Tree, targets: Tree) -> torch.Tensor:
        loss, outputs = self.loss or _cross_entropy, module(inputs)
        targets = inputs if targets is None else targets
        if isinstance(loss, nn.Module):
            loss.to(next(module.parameters()).device)
        try:
            result = loss(*_loss_arguments(loss, outputs, targets))
        except (OwnModelError, torch.cuda.OutOfMemoryError):
            raise
        except USER_ERRORS as error:
            _refuse_unlabelled("loss", error)
            if isinstance(outputs, torch.Tensor) and isinstance(targets, torch.Tensor):
                given = f"of shape {tuple(outputs.shape)} and {targets.dtype} targets of shape {tuple(targets.shape)}"
            else:
                given = f"{tree_text(outputs)} and targets {tree_text(targets)}"
            raise OwnModelError(
                f"loss fails on outputs {given} ({error}): adapt loss(outputs, targets), or define step(model, batch)"
            ) from error
        return _scalar(result, "loss does not return a tensor with one number: return the mean over the batch")


def _refuse_unlabelled(name: str, error: Exception) -> None:
    """Torch's classification losses have no exception type for a target outside the classes."""
    if "Target -1 is out of bounds" in str(error):
        raise OwnModelError(
            f"{name} fails on the label -1: if that means unlabelled, remove such samples, or ignore them in your own "
            "loss, as with ignore_index=-1; if it is a class, number the classes from 0"
        ) from None


def with_needed_gradients(owner: object, run: Callable[[Tree], Tree], inputs: Tree) -> Tree:
    """Run a user's code, which may call `autograd.grad` also in evaluation.

    If autograd finds no graph, the call is repeated with one, and then with float inputs that require gradients, which
    batching may have lost. `owner` remembers the need for later batches. Other code never gets a graph.
    """
    need, keeps_graph = vars(owner).get("_gradient_need", _NO_GRAPH), torch.is_grad_enabled()
    try:
        if need == _NO_GRAPH:
            return run(inputs)
        with torch.enable_grad():
            result = run(map_tensors(_differentiable, inputs) if need == _INPUT_GRADIENTS else inputs)
        return result if keeps_graph else map_tensors(lambda tensor: tensor.detach(), result)
    except (RuntimeError, OwnModelError) as error:
        if need == _INPUT_GRADIENTS or "does not require grad" not in str(error):
            raise
    vars(owner)["_gradient_need"] = _INPUT_GRADIENTS if keeps_graph or need == _GRAPH else _GRAPH
    return with_needed_gradients(owner, run, inputs)


def _differentiable(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.detach().requires_grad_() if tensor.is_floating_point() and not tensor.requires_grad else tensor


def named_hooks(code: Any, model: nn.Module, names: tuple[str, ...]) -> Hooks:
    """The hooks with these names, and the recipe's `loss`; raises `OwnModelError`."""
    functions = {name: getattr(code, name, None) for name in names if name in _ARGUMENT_COUNTS}
    for name, function in functions.items():
        if not _has_signature(name, function):
            raise OwnModelError(
                f"{name} is not a function with the right parameters: define collate(samples), step(model, batch) or "
                "optimiser(parameters, config)"
            )
    library = transformers_model(model)
    forward = Parameters.of(model) if library is None else replace(Parameters.of(library), takes_any_keyword=False)
    form = BatchForm(forward, functions.get("collate"), is_whole="step" in names or "training_step" in names)
    return Hooks(names, form, getattr(code, "loss", None), functions.get("step"), functions.get("optimiser"))


def find_hooks(code: Any, model: nn.Module) -> tuple[str, ...]:
    """The names of the hooks that the recipe and its model define. The recipe's come before the model's."""
    if (listed := _listed_hooks(code)) is not None:
        names = listed
    else:
        helpers = _helper_names(code)
        names = [
            one for one in _ARGUMENT_COUNTS if _has_signature(one, getattr(code, one, None)) and one not in helpers
        ]
    has_loss = "step" in names or any(getattr(code, name, None) is not None for name in ("loss", "HEAD"))
    for method, is_replaced, most in (
        ("training_step", has_loss, 2),
        ("configure_optimizers", "optimiser" in names, 0),
    ):
        if method in own_methods(model) and not is_replaced and Parameters.of(getattr(model, method)).required <= most:
            names.append(method)
    return tuple(names)


def unused_hooks(code: Any, model: nn.Module, names: tuple[str, ...]) -> Iterator[str]:
    """A warning for everything that looks like a hook and does not run."""
    if methods := sorted(lightning_hooks(model) - set(names)):
        yield f"bflnode does not call these methods of the model: {', '.join(methods)}"
    if CROSS_ENTROPY in names:
        yield (
            f"the model has no plain Linear head of up to {MAX_HEAD_CLASSES:,} classes, so it trains with "
            "cross-entropy, without a label prior. With more classes, the default aggregation is plain FedAvg"
        )
    for name in (*_ARGUMENT_COUNTS, *_OTHER_SPELLINGS) if _listed_hooks(code) is None else ():
        hook, value = _OTHER_SPELLINGS.get(name, name), getattr(code, name, None)
        if hook == "collate" and _gives_collate_to_a_loader(code):
            continue
        if hook not in names and (callable(value) or isinstance(value, torch.optim.Optimizer)):
            yield (
                f"bflnode does not train with the recipe's {name}: to use it, make it the function {hook} and set "
                f"HOOKS = {[*(one for one in names if one in _ARGUMENT_COUNTS), hook]}; otherwise leave it out of HOOKS"
            )


def _gives_collate_to_a_loader(code: Any) -> bool:
    """Whether `load_data` makes a call with the keyword `collate_fn`."""
    function = getattr(inspect.unwrap(getattr(code, "load_data", len)), "__code__", None)
    return function is not None and any(isinstance(one, tuple) and "collate_fn" in one for one in function.co_consts)


def transformers_model(model: Any) -> Any:
    """The model, or the one inside PEFT's wrapper, if its class belongs to Hugging Face's library; otherwise None."""
    inner = model.get_base_model() if type(model).__module__.startswith("peft.") else model
    return inner if type(inner).__module__.startswith("transformers.") else None


def is_transformers_classifier(model: Any) -> bool:
    """Whether the loss of a Hugging Face model is the cross-entropy of its last layer, and so equals bflnode's."""
    name, config = type(model).__name__, model.config
    is_single_label = config.num_labels > 1 and config.problem_type in (None, "single_label_classification")
    is_per_sample = "Classification" in name and "Token" not in name and "Frame" not in name
    return is_per_sample and is_single_label and not hasattr(model, "score")  # decoders pool after that layer


def _listed_hooks(code: Any) -> list[str] | None:
    """None also if `HOOKS` is the recipe's own variable, such as a list of forward hooks."""
    listed = getattr(code, "HOOKS", None)
    is_ours = isinstance(listed, list | tuple) and all(one in tuple(_ARGUMENT_COUNTS) for one in listed)
    return [name for name in _ARGUMENT_COUNTS if name in code.HOOKS] if is_ours else None


def _has_signature(name: str, function: Any) -> bool:
    return callable(function) and any(map(Parameters.of(function).accept, _ARGUMENT_COUNTS[name]))


def _helper_names(code: Any) -> set[str]:
    """The global names that the model, the data, the loss and the evaluation use, directly or not."""
    waiting = [getattr(code, name, None) for name in ("build_model", "load_data", "loss", "evaluate")]
    names: set[str] = set()
    seen: dict[int, object] = {}
    while waiting:
        if id(value := waiting.pop()) in seen:
            continue
        seen[id(value)] = value
        if isinstance(value, CodeType):
            used = {one.argval for one in dis.get_instructions(value) if one.opname == "LOAD_GLOBAL"}
            waiting += [*value.co_consts, *(getattr(code, name, None) for name in used)]
            names |= used
        elif getattr(value, "__module__", None) == getattr(code, "__name__", ""):
            if inspect.isfunction(function := inspect.unwrap(value)):  # type: ignore[arg-type]  # takes any object
                waiting.append(function.__code__)
            else:
                waiting += [*vars(value).values(), *value.__bases__] if isinstance(value, type) else [type(value)]
    return names


def _loss_arguments(loss: Callable[..., Any], outputs: Any, targets: Tree) -> tuple[Any, ...]:
    """Several outputs are unpacked only where the loss's parameters leave no doubt about their order."""
    parameters = Parameters.of(loss)
    required = parameters.names[: parameters.required]
    if not parameters.accept(2) and parameters.accept(1):
        return (outputs,)
    if len(required) > 2 and isinstance(outputs, tuple | list):
        return (*outputs, targets) if required[-1] in TARGET_NAMES else tuple(outputs)
    if isinstance(outputs, Mapping) and str(getattr(loss, "__module__", "")).startswith("torch.nn."):
        return logits_of(outputs), targets
    return outputs, targets


def _cross_entropy(outputs: Any, targets: Tree) -> torch.Tensor:
    logits = logits_of(outputs)
    if logits.ndim < 2 or logits.shape[1] < 2 or getattr(targets, "dtype", None) != torch.int64:
        raise OwnModelError(
            f"cross-entropy does not fit the outputs {tree_text(logits)} and the targets {tree_text(targets)}: "
            "define loss(outputs, targets)"
        )
    return nn.functional.cross_entropy(logits, targets)


def _scalar(result: Any, refusal: str) -> torch.Tensor:
    """The result itself, its entry `loss`, or the only scalar in a tuple."""
    if isinstance(result, tuple | list) and not hasattr(result, "loss"):
        scalars = [one for one in result if isinstance(one, torch.Tensor) and not one.ndim]
        result = scalars[0] if len(scalars) == 1 else None
    value = result.get("loss") if isinstance(result, Mapping) else getattr(result, "loss", result)
    if not isinstance(value, torch.Tensor) or value.numel() != 1:
        raise OwnModelError(refusal)
    return full_precision(value.reshape(()))
