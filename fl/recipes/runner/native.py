"""Runs a recipe.py: keeps one model and dataset for a site, and moves tensors into and out of the model."""

import gc
import inspect
import math
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from .adapter import Config, check_exchange, exchanged, placeholders, seed_all, seed_call
from .built_state import BuiltState
from .channel import Arrays, Failure, Fault, OwnedArrays, alert, require_like, warn
from .generators import guarded_seeds
from .library import use_library
from .local_tensors import (
    LocalTensors,
    base_fingerprint,
    base_parameters,
    is_same_base,
    require_same_base,
    require_same_precision,
    size_in_memory,
    warn_of_omitted_parameters,
    warn_of_outside_parameters,
)
from .overlap import require_disjoint
from .splits import GlobalGenerators, Split, Splits
from .subsets import has_class_names, sample_count, subset

_FUNCTIONS = ("build_model", "train")

LARGE_MODEL_BYTES = 2**24
"""From this size on, a model or its optimiser is worth a full garbage collection, which takes about 0.2 s."""

_CHANGED_LAYERS = (
    "Your code has removed or renamed the model's tensor {}: change layers only in the function that builds the model. "
    "For a trainer's peft_config=, call get_peft_model there instead."
)

_UNREPEATABLE_BASE = (
    "build_model gives other frozen weights in each call, so the task cannot check that all sites have the same: load "
    "them from a file, or draw them from torch's global generator, which bflnode seeds"
)

_NEEDS_ONE_MODULE = (
    "build_model must return one torch.nn.Module, such as an nn.ModuleDict of several networks; for another kind of "
    "model, recipe.py must define load_data."
)


class NativeRecipe:
    """A recipe whose model is a `torch.nn.Module`, a dict of arrays, or anything with its own weight functions.

    Attributes:
        description: after `describe`, the fields of the manifest's `ModuleSpec`; None unless the model is a module.
        task_module: those fields as the task states them.
    """

    test_samples = 0
    description: dict[str, Any] | None = None
    task_module: dict[str, Any] | None = None
    is_verified = False

    def __init__(self, code: Any) -> None:
        self._code = code
        self._loads_data = callable(getattr(code, "load_data", None))
        self._model: Any = None
        self._names: list[str] = []
        self._site: object = None
        self._local: LocalTensors | None = None
        self._built_state: BuiltState | None = None
        self._splits = Splits()
        self._generators = GlobalGenerators(code)
        self._base: tuple[int, ...] | None = None
        self._built_bytes = 0
        self.has_baseline = getattr(code, "BASELINE", False) is True
        missing = [name for name in _FUNCTIONS if not callable(getattr(self._code, name, None))]
        if missing:
            raise Failure(Fault.INTERFACE, f"recipe.py must define {', '.join(missing)}: see `bflnode recipe new`.")

    def describe(self, data: Path | None, config: Config) -> tuple[Arrays, list[str]]:
        """The initial tensors and the names of the buffers."""
        self._build(config.seed, config)
        buffers = [name for name, _ in self._model.named_buffers()] if self._is_module else []
        self.description = self._description(data) if self._is_module else None
        if self.description is None and not self._loads_data:
            raise Failure(Fault.INTERFACE, _NEEDS_ONE_MODULE)
        weights = self._weights()
        if self._is_module:
            check_exchange(self._model, weights)
        if self._is_module and data is None:  # with data, training shows which of them change
            warn_of_omitted_parameters(self._model, weights)
        tensors = exchanged(weights)
        if self.description is not None:
            self.description["frozen"] = self._base = self._base_at_sites(config)
        self._model = None
        kept = [name for name in buffers if name.endswith("running_mean") and name not in tensors]
        if kept and data is None:  # with data, training shows whether they change
            warn(
                f"the model file will have no tensor {kept[0]}. If training changes such batch statistics, the file "
                "scores worse than the sites report: `bflnode recipe check` shows whether it does"
            )
        return tensors, buffers

    def build(self, config: Config) -> None:
        """Build the model as a site does, and compare its base with that of `task_module`; raises `Failure`."""
        self._build_at_site(config)
        self._model = None

    def declare(self, data: Path | None, config: Config) -> dict[str, Any]:  # noqa: ARG002 - see Adapter
        """Nothing: the task's settings decide."""
        return {}

    def evaluates(self, data: Path, config: Config) -> bool:  # noqa: ARG002 - see Adapter
        """Whether it defines `evaluate`."""
        return callable(getattr(self._code, "evaluate", None))

    def count(self, data: Path, config: Config) -> int:
        """The length of the training split, or of a DataLoader's dataset; raises `Failure` if the splits overlap."""
        self._enter_site(data, config)
        train = self._split(data, "train", config)
        if self._loads_data and self.evaluates(data, config):
            require_disjoint(train, self._split(data, "test", config))
        return sample_count(train.samples)

    def train(
        self, tensors: OwnedArrays, data: Path, config: Config, *, shown: Config | None = None, limit: int = 0
    ) -> tuple[Arrays, dict[str, float]]:
        """Call the recipe's `train`. A trial gives it the config `shown`, and at most `limit` samples."""
        self._enter_site(data, config)
        self._load(tensors, config, is_training=True)
        with (
            self._split(data, "train", config).training(config.state) as samples,
            self._noting_copy(data, samples),
            guarded_seeds(config.entropy),
            warn_of_outside_parameters(self._model) if self._is_module else nullcontext(),
        ):
            result = self._code.train(self._model, _limited(samples, limit), shown or config)
        trained = exchanged(self._weights())
        if self._is_module:
            self._model.zero_grad()  # frees a model's worth of memory before the next request arrives
        self._collect_garbage()
        assert self._local is not None, "_load sets it"
        self._local.keep(trained)
        return trained, {} if result is self._model and self._is_module else _training_metrics(result)

    def evaluate(
        self, tensors: OwnedArrays, data: Path, config: Config, *, shown: Config | None = None, limit: int = 0
    ) -> dict[str, float]:
        """Call the recipe's `evaluate`, without gradients; `shown` and `limit` are as for `train`."""
        if not self.evaluates(data, config):
            raise Failure(Fault.INTERFACE, "recipe.py must define evaluate: see `bflnode recipe new`.")
        self._enter_site(data, config)
        self._load(tensors, config, is_training=False)
        with self._test_split(data, config) as samples, self._noting_copy(data, samples):
            self.test_samples = 0
            with suppress(TypeError):  # a stream has no length
                self.test_samples = sample_count(samples)
            return metric_numbers(self._code.evaluate(self._model, _limited(samples, limit), shown or config))

    def model_bytes(self) -> int:
        """The size of the model that was used last, with the tensors that are not exchanged."""
        return size_in_memory(self._model)

    def loaded_model(self, tensors: OwnedArrays, config: Config) -> Any:
        """The model in evaluation mode, with these tensors and the local ones in `config.state`."""
        self._load(tensors, config, is_training=False)
        return self._model

    @contextmanager
    def _test_split(self, data: Path, config: Config) -> Iterator[Any]:
        with (
            sys.modules["torch"].no_grad() if self._is_module else nullcontext(),
            self._split(data, "test", config).evaluation() as samples,
        ):
            yield samples

    @contextmanager
    def _noting_copy(self, data: Path, samples: Any) -> Iterator[None]:
        """The user's code may fail because it gets stored samples in the place of the object that was given."""
        try:
            yield
        except Exception as error:
            with suppress(Exception):  # a note must not replace the error
                if not self._loads_data and (note := _stored_data().copy_note(data, samples)):
                    error.add_note(f"[Note: {note}]")
            raise

    def _description(self, data: Path | None) -> dict[str, Any]:
        """The outputs count as class scores only if the recipe names its classes."""
        classes = _declared(self._code, "CLASSES", str)
        labels = classes or ([] if self._loads_data or data is None else list(_stored_data().named_classes(data)))
        if not self._loads_data and data is not None and (note := _stored_data().numbering_note(data)):
            warn(note)
        return {
            "loads_data": self._loads_data,
            "input_shape": _declared(self._code, "INPUT_SHAPE", int),
            "labels": labels,
            "scores": len(classes),
            "has_several_inputs": _required_inputs(self._model) > 1,
        }

    @property
    def _is_module(self) -> bool:
        return "torch" in sys.modules and isinstance(self._model, sys.modules["torch"].nn.Module)

    def _enter_site(self, data: Path, config: Config) -> None:
        """Drop the model and data of another dataset or state folder: an experiment has a new one each round."""
        site = (config.state, config.node_config, data, data.stat().st_mtime_ns if data.is_file() else None)
        if site != self._site:
            self._drop_model()
            self._site, self._splits = site, Splits()

    def _drop_model(self) -> None:
        if self._built_state is not None:
            self._built_state.restore()  # `build_model` may return the same object again
        self._model = self._local = self._built_state = None

    def _build(self, seed: int, config: Config) -> None:
        self._drop_model()  # frees its memory first
        self._collect_garbage()
        seed_all(seed)
        self._model = with_settings(self._code.build_model, config)
        self._names = _exchanged_names(self._model) if self._is_module else []
        self._built_bytes = size_in_memory(self._model)

    def _build_at_site(self, config: Config) -> None:
        """Only a process's first base is fingerprinted: later models may share tensors that training has changed."""
        self._build(0, config)  # tensors that are not exchanged must start equal at all sites
        if expected := (self.task_module or {}).get("frozen"):
            if not self._base:
                self._base = base_fingerprint(self._model, self._weights()) if self._is_module else ()
            count = len(base_parameters(self._model, self._weights())) if self._is_module else 0
            require_same_base(self._base, expected, count)

    def _base_at_sites(self, config: Config) -> tuple[int, ...]:
        """The fingerprint with the sites' seed, given a module that was built with the task's. This replaces it."""
        found = base_fingerprint(self._model, self._weights())
        if not found:
            return ()
        for _ in range(2):  # a base from a file is the same at once, and a random one once the seed is
            self._build(0, config)
            earlier, found = found, base_fingerprint(self._model, self._weights())
            if is_same_base(found, earlier):
                return found
        warn(_UNREPEATABLE_BASE)
        return ()

    def _collect_garbage(self) -> None:
        """Reference cycles, as in a `Trainer`, would keep an old model or optimiser in memory beside the next one."""
        if self._built_bytes >= LARGE_MODEL_BYTES:
            gc.collect()

    def _weights(self) -> Mapping[str, Any]:
        weights = self._model
        if hasattr(self._code, "get_weights"):
            weights = self._code.get_weights(self._model)
        elif self._is_module:
            state = self._model.state_dict()
            if lost := [name for name in self._names if name not in state]:
                raise Failure(Fault.TENSORS, _CHANGED_LAYERS.format(lost[0]))
            weights = {name: state[name] for name in self._names}
        if not isinstance(weights, Mapping):
            raise Failure(Fault.INTERFACE, "build_model must return a torch.nn.Module, or get_weights a dict.")
        return weights

    def _require_model(self, config: Config) -> None:
        if self._model is None:
            self._build_at_site(config)
            self._record_state(config)

    def _record_state(self, config: Config) -> None:
        """Remember the newly built model's state, and give it the site's local tensors."""
        self._local = LocalTensors(self._model, self._weights(), config.state)
        if self._is_module:
            self._built_state = BuiltState(self._model.to(config.device), self._weights().keys())
        self._local.restore()

    def _load(self, tensors: OwnedArrays, config: Config, *, is_training: bool) -> None:
        """Make the model equal to a new one with these tensors and the site's local ones."""
        if self._model is not None and self._built_state is not None and self._local is not None:
            self._built_state.restore()
            self._local.restore()
        self._require_model(config)
        if self.is_verified and self._base and (expected := (self.task_module or {}).get("frozen")):
            require_same_precision(self._base, expected)
        if self._is_module:
            self._model.to(config.device)
            self._model.train(is_training)
            self._model.zero_grad()
        current = self._weights()
        require_like(placeholders(current), tensors, Fault.MODEL)
        has_setter = hasattr(self._code, "set_weights")
        # A setter may keep its tensors, so they need torch's alignment. `load_state_dict` copies them anyway.
        weights = {
            name: sys.modules["torch"].from_numpy(tensors.pop(name)).to(like, copy=has_setter)
            if hasattr(like, "new_tensor")
            else tensors.pop(name).astype(np.asarray(like).dtype, copy=False)
            for name, like in current.items()
        }
        if has_setter:
            self._code.set_weights(self._model, weights)
        elif self._is_module and weights.keys() <= self._model.state_dict().keys():
            self._model.load_state_dict(weights, strict=False)
        elif isinstance(self._model, dict) and weights.keys() <= self._model.keys():
            self._model.update(weights)
        else:
            raise Failure(Fault.INTERFACE, "get_weights uses its own names: define set_weights(model, weights) too.")

    def _split(self, data: Path, name: str, config: Config) -> Split:
        """The site's split. Afterwards the global generators are seeded for the call."""

        def load() -> Any:
            seed_all(0)  # a random train/test split must be the same in every process
            labels = tuple(self.task_module["labels"] if self.task_module else _declared(self._code, "CLASSES", str))
            if self._loads_data:
                samples = with_settings(self._code.load_data, config, data, name)
            elif is_validation_set:
                return _stored_data().validation_split(data)
            else:
                samples = _stored_data().stored_split(data, name, labels, getattr(self._code, "collate", None))
            return _with_labels(samples, labels) if not self._loads_data or has_class_names(samples) else samples

        def loaded_split() -> Split:
            with self._generators.rewound():
                return Split(load())

        # Validators must agree on the loss of a validation set, whichever models each has evaluated before.
        is_validation_set = data.parent == config.state
        split = loaded_split() if is_validation_set else self._splits.get(name, loaded_split)
        seed_call(config)
        return split


@dataclass(frozen=True, slots=True)
class NativeSite:
    """The `LoopSite` of `bflnode.fl.train.loop_check`, for one request."""

    recipe: NativeRecipe
    path: Path | None
    config: Config

    @property
    def code(self) -> Any:
        """See `LoopSite`."""
        return self.recipe._code

    def model(self, tensors: Arrays) -> Any:
        """See `LoopSite`."""
        self.recipe._enter_site(self.path or self.config.state, self.config)
        return self.recipe.loaded_model(dict(tensors), self.config)

    def samples(self, split: str) -> Any:
        """See `LoopSite`."""
        self.recipe._enter_site(self._data, self.config)
        return self.recipe._split(self._data, split, self.config).samples

    def train(self, tensors: Arrays, config: Config, limit: int) -> tuple[Arrays, dict[str, float]]:
        """See `LoopSite`."""
        return self.recipe.train(dict(tensors), self._data, self.config, shown=config, limit=limit)

    def evaluate(self, tensors: Arrays, config: Config, limit: int) -> dict[str, float]:
        """See `LoopSite`."""
        return self.recipe.evaluate(dict(tensors), self._data, self.config, shown=config, limit=limit)

    def _count(self) -> int | None:
        """The number of training samples; None for a stream."""
        samples = self.samples("train")
        with suppress(TypeError):
            return sample_count(samples)
        return None

    def _held_model(self) -> Any:
        """The recipe's module in evaluation mode, with the weights that it has."""
        self.recipe._require_model(self.config)
        return self.recipe._model.to(self.config.device).eval()

    @contextmanager
    def _test_samples(self, limit: int) -> Iterator[Any]:
        """At most `limit` test samples, or all for 0. Their random generators are restored afterwards."""
        with self.recipe._split(self._data, "test", self.config).evaluation() as samples:
            yield _limited(samples, limit)

    @property
    def _data(self) -> Path:
        assert self.path is not None, "callers check the path"
        return self.path


def with_settings(function: Any, config: Config, *arguments: object) -> Any:
    """Call a function that gets no `config`; with the settings, if there are any and it has such a parameter."""
    if config.settings and "settings" in inspect.signature(function).parameters:
        return function(*arguments, settings=config.settings)
    return function(*arguments)


def _exchanged_names(module: Any) -> list[str]:
    """The state dict's names. Tied tensors count once; buffers with infinities, such as attention masks, stay local."""
    names: dict[int, str] = {}
    constants = {id(buffer) for buffer in module.buffers() if not buffer.isfinite().all()}
    for name, value in module.state_dict(keep_vars=True).items():
        if hasattr(value, "detach") and id(value) not in constants:
            names.setdefault(id(value), name)
    return list(names.values())


def _stored_data() -> Any:
    """The module of bflnode that reads its datasets. A recipe with `load_data` runs without it."""
    use_library()
    from bflnode.fl.train import loop_data

    return loop_data


def _with_labels(samples: Any, classes: tuple[str, ...]) -> Any:
    """The samples with the task's class numbers. A recipe with `load_data` also runs without bflnode's code."""
    try:
        use_library()
    except (Failure, ImportError):
        alert("class names are not matched in this interpreter: number the labels in load_data, alike at all sites")
        return samples
    from bflnode.fl.train.own_classes import with_loop_labels

    return with_loop_labels(samples, classes, alert)


def _declared(code: Any, name: str, kind: type) -> list[Any]:
    """A list that bflnode reads; empty if the recipe uses that name for something else."""
    values = getattr(code, name, ())
    if not isinstance(values, list | tuple) or not all(type(one) is kind for one in values):
        return []
    is_valid = all(one > 0 for one in values) if kind is int else len(set(values)) == len(values) and all(values)
    return list(values) if is_valid else []


def _required_inputs(module: Any) -> int:
    try:
        parameters = inspect.signature(module.forward).parameters.values()
    except (TypeError, ValueError):  # a compiled function has no signature
        return 0
    return sum(one.default is one.empty and one.kind == one.POSITIONAL_OR_KEYWORD for one in parameters)


def _limited(samples: Any, limit: int) -> Any:
    """At most `limit` samples from all over the split, which may be sorted by class; 0 keeps all."""
    if not limit or (count := sample_count(samples)) <= limit:
        return samples
    return subset(samples, np.linspace(0, count - 1, limit).astype(int).tolist())


def _training_metrics(result: Any) -> dict[str, float]:
    """The result of `train` as metrics. One number is the loss."""
    if result is None or isinstance(result, Mapping):
        return metric_numbers(result)
    if isinstance(result, int | float) or getattr(result, "shape", None) == ():
        return {"loss": float(result)}
    kind = type(result).__name__
    if kind == "TrainOutput" and math.isfinite(loss := getattr(result, "training_loss", math.nan)):  # Hugging Face's
        return {"loss": float(loss)}
    if hasattr(result, "load_state_dict"):
        raise Failure(
            Fault.METRICS, f"train returns another {kind}, which would be lost: train the given model in place."
        )
    if hasattr(result, "items"):
        return metric_numbers(result)
    warn(f"train returns a {kind}, which is not reported: for training metrics, return a dict of numbers or the loss")
    return {}


def metric_numbers(metrics: Any) -> dict[str, float]:
    """The metrics that a recipe returned, as floats; raises `Failure`."""
    try:
        return {} if metrics is None else {str(name): float(value) for name, value in metrics.items()}
    except (AttributeError, TypeError, ValueError, RuntimeError) as error:
        raise Failure(Fault.METRICS, f"Return a dict of numbers, such as {{'loss': 0.3}} ({error}).") from error
