"""Presents a user's own `torch.nn.Module` as an `Architecture`, so that the code for built-in networks runs it.

Tensors keep the user's names. A model file holds the trained parameters and the buffers. It omits the second name or
view of a tied tensor, and unless `SEND_FROZEN` names them, frozen parameters and the statistics of frozen normalisation
layers. Importing this imports torch.
"""

import copy
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Self, cast

import numpy as np
import torch
from torch import nn
from torch.nn.modules.batchnorm import _NormBase

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.support.seeding import seeded
from bflnode.fl.tensors.weights import Tensors, expected_size, serialize, table_of

from .architectures import OWN, Architecture
from .batches import Tree, as_tensor, cloned, to_device
from .frozen import frozen_fingerprint
from .frozen_guard import FrozenGuard, declared_entries, declared_tensors
from .inference import allow_nondeterministic_kernels
from .networks import Classifier, set_tensors
from .own_batches import Arguments, BatchForm, call_model
from .own_factory import ModelFactory
from .own_failures import failure_text, refuse_other_channels
from .own_head import NoHeadError, OwnModelError, find_head, is_large_head, logits_of, verify_head
from .own_hooks import (
    CROSS_ENTROPY,
    MODEL_LOSS,
    USER_ERRORS,
    Hooks,
    find_hooks,
    is_transformers_classifier,
    named_hooks,
    transformers_model,
    with_needed_gradients,
)
from .own_lightning import TrainerStandIn, is_lightning
from .own_optimiser import OptimiserConfig, OwnOptimiser, TaskProgress, call_optimiser
from .own_scores import ClassScores, class_labels
from .own_state import (
    FILE_TYPES,
    Tie,
    as_file_type,
    converted_buffers,
    has_special_tensors,
    is_sendable,
    named_tensors,
    refresh_spectral_norms,
    restore_ties,
    untied,
)
from .roles import TensorRoles

__all__ = ["OwnClassifier", "OwnModelError", "OwnNetwork", "own_network", "seeded"]

Loss = Callable[[Any, torch.Tensor], torch.Tensor]
"""The mean loss of a batch, from the model's outputs and the targets."""

Examples = Callable[[BatchForm], Sequence[tuple[Tree, Tree]]]
"""Gives one batch's inputs and targets in each shape that the model may expect; nothing without data."""


class OwnClassifier(Classifier):
    """A user's module with the interface of a built-in one. Its `state_dict` has only the exchanged tensors.

    With the user's own loss it has no head, and returns the module's output as it is.

    Attributes:
        model: an instance of the user's class.
        hooks: the user's parts of training.
        progress: the task's, for a learning-rate schedule.
        sample_shape: the shape in which the model takes a stored input; empty for the stored one.
        frozen: guards the tensors that are not exchanged.
        has_test_loss: false if the own loss works only in training mode.
        ties: the tensors that share memory.
        has_special_tensors: as in `OwnNetwork`.
        new_model: makes another instance of the user's class.
    """

    max_batch_values = 2**21
    progress = TaskProgress()
    sample_shape: tuple[int, ...] = ()
    frozen = FrozenGuard()
    has_test_loss = True
    ties: tuple[Tie, ...] = ()
    has_special_tensors = False
    new_model: Callable[[], nn.Module]
    _trainer: TrainerStandIn | None = None

    def __init__(
        self, model: nn.Module, head: str | None, names: tuple[str, ...], loss: Loss | None, hooks: Hooks | None = None
    ) -> None:
        nn.Module.__init__(self)
        self.model = model
        self._head, self._names = head, names
        self.hooks = hooks or Hooks(loss=loss)
        self.own_objective = self.hooks.objective if self.hooks.has_own_loss else None

    def __getattr__(self, name: str) -> Any:
        """`decision` and `representation` are views: as children, they would list each tensor twice."""
        if name not in ("decision", "representation"):
            return super().__getattr__(name)
        if self._head is None:
            raise OwnModelError("a model with its own loss has no classifier head: use a method that needs none")
        head = self.model.get_submodule(self._head)
        return head if name == "decision" else _FeatureExtractor(self, head)

    def forward(self, inputs: Tree) -> torch.Tensor:
        """Logits (batch, classes)."""
        output: torch.Tensor = with_needed_gradients(self, partial(call_model, self.model), self.shaped(inputs))
        return output if self._head is None else _in_sample_order(logits_of(output), inputs)

    def shaped(self, inputs: Tree) -> Tree:
        """Inputs without the axes that storing them has added."""
        return without_added_axes(inputs, self.sample_shape)

    def targets_of(self, inputs: Tree, targets: Tree) -> Tree:
        """A batch's targets, also where a step takes the batch as a whole."""
        return self.hooks.form.split(inputs)[1] if targets is None and self.hooks.form.is_whole else targets

    def start_round(self, trained: Sequence[torch.Tensor], config: OptimiserConfig, epoch_steps: int) -> OwnOptimiser:
        """The round's own optimisers, of which there may be none; raises `OwnModelError`."""
        optimiser = OwnOptimiser(self.model, trained, config)
        optimiser.is_manual = self._is_manual
        self._trainer = TrainerStandIn(optimiser, epoch_steps)
        name = "optimiser" if self.hooks.optimiser else "configure_optimizers"
        if name not in self.hooks.names:
            return optimiser
        try:
            if self.hooks.optimiser:
                result = call_optimiser(self.hooks.optimiser, self.model, trained, config)
            else:
                result = self._trainer.configure_optimizers(self.model)
        except USER_ERRORS as error:
            raise OwnModelError(f"{name} fails: {error}") from error
        optimiser.adopt(result)
        return optimiser

    def start_trial(self, learning_rate: float = 0.001) -> OwnOptimiser:
        """`start_round` outside training. It is the same in every round, so test losses stay comparable."""
        steps, progress = 1000, TaskProgress(epochs=100, settings=self.progress.settings)
        trained = [one for one in self.parameters() if one.requires_grad]
        return self.start_round(trained, OptimiserConfig(progress, learning_rate, steps), steps)

    def trainer(self) -> TrainerStandIn:
        """The stand-in for Lightning's trainer."""
        if self._trainer is None:
            self.start_trial()
        return cast(TrainerStandIn, self._trainer)

    @property
    def _is_manual(self) -> bool:
        return "training_step" in self.hooks.names and not getattr(self.model, "automatic_optimization", True)

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        """A copy has a new instance of the user's class with this one's state, and needs its own optimiser."""
        model = memo[id(self.model)] = self.new_model()
        result = memo[id(self)] = object.__new__(type(self))
        vars(result).update(copy.deepcopy(vars(self) | {"_trainer": None}, memo))
        result.to(next(self.parameters()).device)
        model.load_state_dict(self.model.state_dict())
        for layer, original in zip(model.modules(), self.model.modules(), strict=False):
            layer.training = original.training
        for parameter, source in zip(model.parameters(), self.model.parameters(), strict=True):
            parameter.requires_grad_(source.requires_grad)
        return result

    def _apply(self, fn: Any, recurse: bool = True) -> Self:
        """A move separates shared memory, and Lightning updates `self.device` only when its own `to` is called."""
        device = next(self.parameters()).device
        super()._apply(fn, recurse)  # type: ignore[no-untyped-call]
        if next(self.parameters()).device != device:
            restore_ties(self.model, self.ties)
        for part in filter(is_lightning, self.model.modules()):
            vars(part)["_device"] = next(self.parameters()).device
        return self

    def train(self, mode: bool = True) -> Self:
        """Frozen normalisation layers stay in evaluation mode, so that statistics that are not sent never move."""
        super().train(mode)
        for path, layer in _frozen_norms(self.model).items() if mode else ():
            if f"{path}.weight" not in self.frozen.sent:
                layer.eval()
        if self.has_special_tensors and not mode:  # the weights may be a mixture of several models
            refresh_spectral_norms(self.model)
        return self

    def state_dict(self, *_: Any, destination: Any = None, prefix: str = "", keep_vars: bool = False) -> Any:
        """The exchanged tensors, by the user's names.

        With `keep_vars`, as `get_tensors` reads them, a buffer of another type is a copy in that of a model file.
        """
        state, result = self.model.state_dict(keep_vars=keep_vars), {} if destination is None else destination
        result.update({prefix + name: as_file_type(state[name]) if keep_vars else state[name] for name in self._names})
        return result


class _FeatureExtractor(nn.Module):
    """Runs the whole model, and returns the head's input."""

    def __init__(self, model: nn.Module, head: nn.Module) -> None:
        super().__init__()
        self.model, self.head = model, head

    def forward(self, inputs: Tree) -> torch.Tensor:
        seen: list[torch.Tensor] = []
        with self.head.register_forward_pre_hook(lambda _, arguments: seen.append(arguments[0])):
            self.model(inputs)
        return _in_sample_order(seen[-1].reshape(-1, seen[-1].shape[-1]), inputs)

    def parameters(self, recurse: bool = True) -> Iterator[nn.Parameter]:
        in_head = {id(one) for one in self.head.parameters()}
        return (one for one in super().parameters(recurse) if one.requires_grad and id(one) not in in_head)


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnNetwork(Architecture):
    """The architecture of a user's module. `input_shape` has any length, and is empty while it is unknown.

    Attributes:
        factory: makes the modules. They share the parameters that are not sent.
        names: the exchanged tensors, in the module's order.
        head: the path of the classifier head; None with an own loss, and `classes` is 1 then.
        loss: the user's own.
        label_names: the user's `CLASSES`, or else the task's; possibly none.
        frozen: the fingerprint of the template's tensors that are not exchanged.
        is_channels_last: whether modules use that memory layout, which is faster for convolutions.
        hooks: the user's parts of training.
        progress: the task's, for a learning-rate schedule.
        sample_shape: the shape in which the model takes a stored input; empty for the stored one.
        lazy_shape: that of the input which has given lazy layers their sizes; empty without such layers.
        scores: with an own loss, the class scores that a trial has found.
        guard: notices a change of the tensors that are not exchanged.
        test_loss_failure: a trial's error if the own loss works only in training mode, as a detector's does.
        has_special_tensors: whether the rules of `own_state` apply; see `ModuleSpec`.
        is_single_use: whether `build` gives the template itself, for a recipe whose folder is about to be deleted.
    """

    factory: ModelFactory
    names: tuple[str, ...]
    head: str | None
    loss: Loss | None
    label_names: tuple[str, ...]
    frozen: tuple[int, ...]
    is_channels_last: bool = False
    hooks: Hooks = field(default_factory=Hooks)
    progress: TaskProgress = field(default_factory=TaskProgress, compare=False)
    sample_shape: tuple[int, ...] = ()
    lazy_shape: tuple[int, ...] = ()
    scores: ClassScores | None = None
    guard: FrozenGuard = field(default_factory=FrozenGuard, compare=False)
    test_loss_failure: str = ""
    has_special_tensors: bool = False
    is_single_use: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "hooks", replace(self.hooks, loss=self.loss))

    @property
    def template(self) -> nn.Module:
        """The module that was built with seed 0."""
        return self.factory.template

    def description(self, *, loads_data: bool) -> ModuleSpec:
        """The description for a task's manifest."""
        has_labels = self.head is None and (self.scores is not None or not loads_data)
        return ModuleSpec(
            head=self.head_tensors,
            classes=0 if self.head is None else self.classes,
            class_names=self.class_names,
            input_shape=tuple(self.input_shape) or self.lazy_shape,
            loads_data=loads_data,
            frozen=self.frozen,
            hooks=self.hooks.names,
            labels=self.label_names if has_labels else (),
            scores=self.scores.classes if self.scores else 0,
            sample_shape=self.sample_shape,
            has_special_tensors=self.has_special_tensors,
        )

    def optimiser_notes(self) -> list[str]:
        """Make any own optimiser once, and return the warnings about it; raises `OwnModelError`."""
        if {"optimiser", "configure_optimizers"}.isdisjoint(self.hooks.names):
            return []
        first, second = map(self.build().start_trial, (0.001, 0.002))
        if first.base_rates() != second.base_rates():
            return first.notes
        return [*first.notes, "the optimiser has its own learning rate, so the task's learning_rate has no effect"]

    @property
    def class_names(self) -> tuple[str, ...]:
        """The names of the head's outputs; possibly none."""
        return () if self.head is None else self.label_names

    @property
    def head_tensors(self) -> tuple[str, ...]:
        """The names of the head's weight and, if it has one, its bias."""
        return _head_tensors(self.template, self.head)

    @property
    def roles(self) -> TensorRoles:
        """The classifier head, and all buffers as statistics."""
        buffers = frozenset(name for name, _ in self.template.named_buffers())
        return TensorRoles(frozenset(self.head_tensors), buffers.intersection(self.names))

    def initial_weights(self, seed: int) -> bytes:
        """The weights that the user's code builds from a seed; they may depend on the version of torch."""
        return serialize(self.initial_tensors(seed))

    def initial_tensors(self, seed: int) -> Tensors:
        """`initial_weights` as tensors, in the module's order.

        Sites build all tensors that are not exchanged with seed 0. If any of those is random, the weights may derive
        from the same draw, as a frozen copy or an LU decomposition does. They then have seed 0 too.
        """
        if seed:
            model = self.factory.built(seed)
            tensors = {name: array.copy() for name, array in _arrays(model, self.names).items()}
            if self.factory.differs_only_in(model, self.names):
                return tensors
        return _arrays(self.template, self.names)

    def build(self, *, shares_frozen: bool = True) -> OwnClassifier:
        """A module with the template's weights."""
        changing = self.guard.sent.union(view.name for tie in self.factory.ties for view in tie)
        parameters = self.template.named_parameters() if shares_frozen else ()
        shared = [name for name, parameter in parameters if not parameter.requires_grad and name not in changing]
        model = self.template if self.is_single_use else self.factory.new(shared)
        for layer in _convolutions(model) if self.is_channels_last else ():
            layer.weight.data = layer.weight.data.to(memory_format=torch.channels_last)
        return self.wrapped(model)

    def wrapped(self, model: nn.Module) -> OwnClassifier:
        """An instance of the user's class with the interface of a built-in network."""
        classifier = OwnClassifier(model, self.head, self.names, self.loss, self.hooks)
        classifier.ties = self.factory.ties
        classifier.has_special_tensors = self.has_special_tensors
        classifier.new_model = lambda: self.build().model
        classifier.progress, classifier.sample_shape = self.progress, self.sample_shape
        classifier.frozen, classifier.has_test_loss = self.guard, not self.test_loss_failure
        if self.guard.sent and self.hooks.has_own_loss:
            classifier.own_objective = partial(_objective_with_sent_frozen, self.hooks)
        return classifier

    def with_tensors(self, tensors: Tensors) -> OwnClassifier:
        """A module with copies of the tensors; those that do not belong to it are left out."""
        for spec in self.table.tensors:
            if spec.name not in tensors or tensors[spec.name].shape != spec.shape:
                raise OwnModelError(f"the weights lack {spec.name} of shape {spec.shape}: use the task's own recipe")
        classifier = self.build()
        set_tensors(classifier, {name: tensors[name] for name in self.names})
        if self.has_special_tensors:
            refresh_spectral_norms(classifier.model)
        return classifier

    def checked(self, inputs: Tree, device: str = "cpu", targets: Tree = None) -> "OwnNetwork":
        """The network for inputs like these, after a trial; raises `OwnModelError`.

        `inputs` is a batch, or an array whose first two samples are used. A step runs with the `targets`.
        """
        is_array = isinstance(inputs, np.ndarray)
        batch = to_device(as_tensor(inputs[:2]) if is_array else inputs, torch.device(device))
        shape = tuple(batch.shape[1:]) if isinstance(batch, torch.Tensor) else ()
        if self.head is not None and is_array and self.input_shape not in ((), shape):
            raise OwnModelError(f"a sample has the shape {shape}, but the model takes {self.input_shape}: resize it")
        has_loss = self.head is None and not is_array
        runs_step = not is_array and (self.hooks.form.is_whole or MODEL_LOSS in self.hooks.names)

        def run(module: OwnClassifier, *, with_loss: bool = has_loss) -> object:
            copies = cloned((batch, targets))
            return self.hooks.objective(module, *copies) if with_loss else module(copies[0])

        classifier, failure = replace(self, is_channels_last=False).build().to(device).eval(), self.test_loss_failure
        with seeded(0), torch.no_grad(), ExitStack() as hooks:
            for layer in self.template.modules():
                if not isinstance(layer, torch.jit.ScriptModule):
                    hooks.enter_context(layer.register_forward_pre_hook(_refuse_template))
            try:
                if runs_step:
                    failure = _test_loss_failure(classifier, run)
                else:
                    run(classifier, with_loss=False)
                    with suppress(OwnModelError):  # the loss may need the task's own batch size
                        failure = _test_loss_failure(classifier, run) if has_loss else failure
            except (OwnModelError, torch.cuda.OutOfMemoryError):
                raise
            except USER_ERRORS as error:
                given, has_head = classifier.shaped(batch), self.head is not None
                refuse_other_channels(classifier, given, has_head=has_head)
                raise OwnModelError(failure_text(given, error, has_head=has_head)) from error
            if self.head is not None:
                verify_head(classifier.model, self.head, classifier.shaped(cloned(batch)))
        del classifier
        is_allowed = self._allows_channels_last(run, device)
        return replace(self, input_shape=cast(Any, shape), is_channels_last=is_allowed, test_loss_failure=failure)

    def _allows_channels_last(self, run: Callable[[OwnClassifier], object], device: str) -> bool:
        """A model, a loss or a gradient hook that calls `view` does not, and the new layout would undo a tie."""
        has_hooks = any(tensor._backward_hooks for tensor in self.template.parameters())
        if has_hooks or self.factory.ties or not _convolutions(self.template):
            return False
        try:
            with seeded(0), torch.no_grad():
                run(replace(self, is_channels_last=True).build().to(device).train())
        except USER_ERRORS:
            return False
        return True


def _test_loss_failure(module: OwnClassifier, loss: Callable[[OwnClassifier], object]) -> str:
    """The error of a loss in evaluation mode, or nothing. Raises if the loss fails in training mode too."""
    try:
        loss(module)
    except OwnModelError as error:
        failure = str(error)
    else:
        return ""
    loss(module.train())
    return failure


def _objective_with_sent_frozen(hooks: Hooks, module: Any, inputs: Tree, targets: Tree) -> torch.Tensor:
    """A step may update a moving average in any mode. Plain PyTorch would call it only for training."""
    if module.training or not isinstance(module, OwnClassifier):
        return hooks.objective(module, inputs, targets)
    with module.frozen.restoring(module.model):
        return hooks.objective(module, inputs, targets)


def without_added_axes(inputs: Tree, sample_shape: tuple[int, ...]) -> Tree:
    """Stored inputs, which have four axes, in the user's shape. Others stay as they are."""
    is_stored = sample_shape and isinstance(inputs, torch.Tensor) and inputs.ndim == 4
    return inputs.reshape(inputs.shape[0], *sample_shape) if is_stored else inputs


def own_network(
    code: Any,
    settings: Mapping[str, object] | None = None,
    architecture_id: str = "",
    spec: ModuleSpec | None = None,
    examples: Examples = lambda _: (),
) -> OwnNetwork:
    """The network of an imported recipe.py, or of any object with its attributes; raises `OwnModelError`.

    It follows a task's `spec`. Without one, the code decides, and `examples` where the code leaves doubt.
    """
    for name in ("get_weights", "set_weights"):
        if hasattr(code, name):
            raise OwnModelError(f"{name} needs the recipe's own train: remove it, since frozen parameters are not sent")
    builder, loss, named = code.build_model, getattr(code, "loss", None), getattr(code, "HEAD", None)
    if settings and "settings" in inspect.signature(builder).parameters:
        builder = partial(builder, settings=dict(settings))
    if loss is not None and (not callable(loss) or named is not None):
        raise OwnModelError("loss must be a function of outputs and targets, and rules out HEAD: remove one of them")
    allow_nondeterministic_kernels()
    if spec is not None and not spec.has_special_tensors:  # such a task's files have all tensors of a tie, unequal
        builder = partial(_untied_model, builder)
    factory = ModelFactory(builder)
    template = factory.template
    hooks = named_hooks(code, template, find_hooks(code, template) if spec is None else spec.hooks)
    lazy_shape: tuple[int, ...] = ()
    if _lazy_name(template):
        stated = _declared(code, "INPUT_SHAPE", int) if spec is None else spec.sample_shape or spec.input_shape
        factory, lazy_shape = _sized_factory(builder, [stated] if stated else _shapes(examples(hooks.form)))
        template = factory.template
    if spec is None and not hooks.has_own_loss:
        hooks = replace(hooks, names=hooks.names + _default_loss(template, named, hooks.form, examples))
    head = None if hooks.has_own_loss else find_head(template, named)
    classes, code_length = (1, 0) if head is None else cast(nn.Linear, template.get_submodule(head)).weight.shape
    entries = declared_entries(code)
    declared = declared_tensors(template, entries)
    of_other_types = {id(tensor) for tensor in named_tensors(template).values() if tensor.dtype not in FILE_TYPES}
    is_special = spec.has_special_tensors if spec else has_special_tensors(template) or bool(declared & of_other_types)
    converted = set(map(id, converted_buffers(template) if is_special else ()))
    names = _exchanged_names(factory, head, converted, declared if is_special else declared - of_other_types)
    sent_frozen = frozenset(names).difference(_exchanged_names(factory, head, converted, set()))
    table = table_of(_arrays(template, names))
    return OwnNetwork(
        id=architecture_id or OWN,
        name=OWN,
        input_shape=_declared(code, "INPUT_SHAPE", int),
        classes=classes,
        code_length=code_length,
        table=table,
        size_bytes=expected_size(table),
        _layers=(),
        factory=factory,
        names=names,
        head=head,
        loss=loss,
        label_names=_task_labels(spec) or _class_names(code, None if head is None else classes),
        frozen=frozen_fingerprint(template, names),
        hooks=hooks,
        progress=TaskProgress(settings=settings or {}),
        sample_shape=spec.sample_shape if spec else (),
        lazy_shape=lazy_shape,
        guard=FrozenGuard.of(template, entries, sent_frozen, names),
        has_special_tensors=is_special,
    )


def _untied_model(builder: Callable[[], Any]) -> Any:
    model = builder()
    return untied(model) if isinstance(model, nn.Module) else model


def _task_labels(spec: ModuleSpec | None) -> tuple[str, ...]:
    """With `load_data`, a classifier's labels are numbered by the recipe's `CLASSES` alone."""
    return () if spec is None else spec.labels or (() if spec.loads_data else spec.class_names)


def _default_loss(model: nn.Module, named: object, form: BatchForm, examples: Examples) -> tuple[str, ...]:
    """The hook that gives the loss of a recipe without one; none for a classifier that bflnode's own loss suits."""
    if named is not None:
        return (CROSS_ENTROPY,) if is_large_head(model, find_head(model, named)) else ()
    library, forward = transformers_model(model), form.forward
    if library is not None and not is_transformers_classifier(library):
        return (MODEL_LOSS,)
    if forward.target in forward.names[: forward.required]:
        return (MODEL_LOSS,)
    for inputs, targets in examples(form) if forward.target else ():
        labels = targets
        if library is not None and getattr(targets, "dtype", None) == torch.int64:
            labels = targets[targets != -1] if targets.ndim == 1 else targets  # unlabelled rows are left out later
        if class_labels(labels, 2**31) is None or (library is None and isinstance(inputs, Arguments)):
            return (MODEL_LOSS,)
    try:
        head = find_head(model)
    except NoHeadError:
        return (MODEL_LOSS if forward.target else CROSS_ENTROPY,)
    return (CROSS_ENTROPY,) if is_large_head(model, head) else ()


def _lazy_name(model: nn.Module) -> str:
    tensors = (*model.named_parameters(), *model.named_buffers())
    return next((name for name, tensor in tensors if nn.parameter.is_lazy(tensor)), "")


def _shapes(batches: Sequence[tuple[Tree, Tree]]) -> list[tuple[int, ...]]:
    return [tuple(inputs.shape[1:]) for inputs, _ in batches if isinstance(inputs, torch.Tensor)]


def _sized_factory(
    builder: Callable[[], nn.Module], shapes: Sequence[tuple[int, ...]]
) -> tuple[ModelFactory, tuple[int, ...]]:
    """A factory that gives lazy layers their sizes with the first shape that works. It uses zeros, never records."""

    def build(inputs: torch.Tensor) -> nn.Module:
        model = builder().cpu().eval()
        with torch.no_grad():
            model(inputs.clone())
        return model.train()

    for shape in shapes:
        for dtype in (torch.float32, torch.int64):
            with suppress(*USER_ERRORS):
                factory = ModelFactory(partial(build, torch.zeros(2, *shape, dtype=dtype)))
                if not _lazy_name(factory.template):
                    return factory, shape
    raise OwnModelError(
        f"{_lazy_name(ModelFactory(builder).template)} has no shape yet: call the model once in build_model"
    )


def _declared(code: Any, name: str, kind: type) -> Any:
    values = getattr(code, name, ())
    if not isinstance(values, tuple | list) or not all(isinstance(one, kind) for one in values):
        raise OwnModelError(f"{name} is {values!r}: make it a list of {kind.__name__}, or rename it")
    return tuple(values)


def _class_names(code: Any, classes: int | None) -> tuple[str, ...]:
    if type(count := getattr(code, "CLASSES", None)) is int and classes in (None, count):
        return ()
    names: tuple[str, ...] = _declared(code, "CLASSES", str)
    if names and classes not in (None, len(names)):
        raise OwnModelError(f"CLASSES has {len(names)} names, but the head has {classes} outputs: make them agree")
    return names


def _head_tensors(model: nn.Module, head: str | None) -> tuple[str, ...]:
    if head is None:
        return ()
    return tuple(name for name, _ in model.get_submodule(head).named_parameters(head, recurse=False))


def _exchanged_names(
    factory: ModelFactory, head: str | None, converted: set[int], declared: set[int]
) -> tuple[str, ...]:
    """`converted` has the ids of the buffers that are sent in another type, and `declared` those in `SEND_FROZEN`."""
    model = factory.template
    state = model.state_dict(keep_vars=True)
    exchanged = converted | {id(one) for one in model.buffers() if one.dtype in FILE_TYPES and is_sendable(one)}
    exchanged -= {id(one) for layer in _frozen_norms(model).values() for one in layer.buffers()}
    exchanged |= declared | {id(one) for one in model.parameters() if one.requires_grad}
    tensors = named_tensors(model)
    in_head = {id(state[name]) for name in _head_tensors(model, head)}
    for tie in factory.ties:  # a parameter that fills the shared memory stands for the others
        members = sorted((tensors[view.name] for view in tie), key=lambda tensor: id(tensor) not in in_head)
        size = max(view.end for view in tie)
        if whole := [tensor for tensor in members if tensor.requires_grad and tensor.numel() == size]:
            exchanged -= set(map(id, members)) - in_head - {id(whole[0])}
    first_names: dict[int, str] = {}
    for name in (*_head_tensors(model, head), *state):  # a tensor that is tied to the head has the head's name
        first_names.setdefault(id(state[name]), name)
    return tuple(name for name, one in state.items() if id(one) in exchanged and first_names[id(one)] == name)


def _arrays(model: nn.Module, names: tuple[str, ...]) -> Tensors:
    state = model.state_dict()
    return {name: as_file_type(state[name]).numpy() for name in names}


def _frozen_norms(model: nn.Module) -> dict[str, nn.Module]:
    layers = ((path, layer) for path, layer in model.named_modules() if isinstance(layer, _NormBase) and layer.affine)
    return {path: layer for path, layer in layers if not any(one.requires_grad for one in layer.parameters())}


def _convolutions(model: nn.Module) -> list[nn.Conv2d]:
    """Only trained ones: another layout would copy a frozen weight, which modules share."""
    layers = (layer for layer in model.modules() if isinstance(layer, nn.Conv2d))
    return [layer for layer in layers if any(one.requires_grad for one in layer.parameters(recurse=False))]


def _refuse_template(layer: nn.Module, _: object) -> None:
    if any(one.requires_grad for one in layer.parameters()):
        raise OwnModelError(
            f"a copy of the model still calls the original's {type(layer).__name__}, which would never be trained: "
            "reach layers through self in a method, not through a lambda or a global variable"
        )


def _in_sample_order(outputs: torch.Tensor, inputs: Tree) -> torch.Tensor:
    return outputs[inputs.rows] if isinstance(inputs, Arguments) and inputs.rows is not None else outputs
