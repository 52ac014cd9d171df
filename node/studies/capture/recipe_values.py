"""Writes live values as readable Python expressions, and refuses those that look like records.

No library is imported here for its types: a value can have them only if the user's code has imported it.
"""

import argparse
import copy
import dataclasses
import inspect
import logging
import math
import re
import sys
import warnings
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from keyword import iskeyword
from pathlib import Path, PurePath
from types import ModuleType, SimpleNamespace
from typing import Any, Protocol

from bflnode.node.studies.errors import SettingsError

from .source_lookup import is_installed, library_path

MAX_CONSTANT_LENGTH = 2000
"""Characters of a constant. A longer one is probably data, which must not slip into code that other sites receive."""

MAX_VECTOR_LENGTH = 256
"""Numbers in one vector of floats, such as class weights or the means of features."""

MAX_TABLE_SIZE = 32
"""Entries of any other array. It admits a filter kernel, but no table of records or column of labels."""

MAX_VALUES = 1000
"""Numbers and strings in one variable, however they are nested."""

MAX_DEPTH = 24
"""Levels of nesting; an object that contains itself reaches it."""

AMP_CLASSES = ("GradScaler", "autocast")
"""The objects of `torch.amp`, whose attributes depend on the machine that made them."""


_DEVICE_TEXT = re.compile(r"cpu|mps|cuda(:\d+)?")

_GPU_FLAG = re.compile(r"(use_|is_|has_|train_on_)?(cuda|gpu)(_available)?", re.IGNORECASE)

_TOKENIZER_OPTIONS = (
    *("pad_token", "bos_token", "eos_token", "padding_side", "truncation_side"),
    *("model_max_length", "add_prefix_space", "do_lower_case"),
)

_DATA_TYPES = (
    *("pandas.DataFrame", "pandas.Series", "polars.DataFrame", "datasets.Dataset", "datasets.DatasetDict"),
    *("torch.utils.data.Dataset", "torch.utils.data.DataLoader"),
)

_AMP_PARAMETERS = {
    f"_{name}": name
    for name in ("init_scale", "growth_factor", "backoff_factor", "growth_interval", "cache_enabled", "enabled")
} | {"fast_dtype": "dtype"}
"""The attributes in which `GradScaler` and `autocast` keep their arguments. A disabled scaler has only `_enabled`."""

_SCALARS = (type(None), bool, int, float, complex, str, bytes, range, slice, type(...))

USE_FOLDER = "write the code to FOLDER/recipe.py, and give recipe=FOLDER"


class UncopyableError(SettingsError):
    """A value that cannot be written as source code. Until it `has_advice`, the message is only the reason."""

    variable: "RefusedVariable | None" = None

    def __init__(self, message: str, *, has_advice: bool = False, is_too_long: bool = False) -> None:
        super().__init__(message)
        self.has_advice, self.is_too_long = has_advice, is_too_long


class RecordsError(UncopyableError):
    """A value that may hold records."""


@dataclasses.dataclass(frozen=True, slots=True)
class RefusedVariable:
    """A variable that cannot be copied into a recipe.

    Attributes:
        label: its name in `include`, which may be an expression such as `corpus.words`.
        kind: the name of its type.
        reason: the error of its value.
        target: the global that `train` can assign instead, as NAME or MODULE.NAME; empty if there is none.
    """

    label: str
    kind: str
    reason: UncopyableError
    target: str


def refusal(variables: Sequence[RefusedVariable], included: Collection[str]) -> UncopyableError:
    """One error for all these variables. Its advice for `include` keeps the names that are `included` already."""
    by_reason = defaultdict(list)
    for one in variables:
        by_reason[str(one.reason)].append(f"`{one.label}` ({one.kind})")
    uses = [
        f"the variables {', '.join(names)}, but {re.sub('^it ', 'each ', reason)}"
        if len(names) > 1
        else f"the variable {names[0]}, but {reason}"
        for reason, names in by_reason.items()
    ]
    kind = RecordsError if any(isinstance(one.reason, RecordsError) for one in variables) else UncopyableError
    return kind(f"the model's code uses {'; and '.join(uses)}: {_remedies(variables, included)}", has_advice=True)


def _remedies(variables: Sequence[RefusedVariable], included: Collection[str]) -> str:
    def subject(chosen: Sequence[RefusedVariable]) -> str:
        if len(chosen) < len(variables):
            return ", ".join(f"`{one.label}`" for one in chosen)
        return "it" if len(chosen) == 1 else "them"

    remedies = [f"create {subject(variables)} inside the function"]
    if assignable := [one for one in variables if one.target]:
        targets = dict.fromkeys(one.target for one in assignable)
        ways = [f"as `{target} = ...`" for target in targets if "." in target]
        if names := [target for target in targets if "." not in target]:
            ways.insert(0, f"after `global {', '.join(names)}`")
        remedies.append(
            f"assign {subject(assignable)} in `train`, {' and '.join(ways)}, and likewise in each other function that "
            "you give and that needs the value"
        )
    if too_long := [one for one in variables if one.reason.is_too_long]:
        labels = [*included, *(one.label for one in too_long)]
        remedies.append(f"give include={labels!r} if every site may read {subject(too_long)}")
    if not all(one.target or one.reason.is_too_long for one in variables):
        remedies.append(USE_FOLDER)
    return "; or ".join(remedies)


class Names(Protocol):
    """The recipe in which an expression will stand. `objects` collects all written values, `warnings` any doubts."""

    objects: list[object]
    warnings: list[str]

    def reference(self, value: Any) -> str:
        """An expression for a library's module, a class or a function, which is imported or defined for it."""

    def restorer(self) -> str:
        """The name of the function that makes an object from its class and its attributes."""

    def is_mentioned(self, name: str, *, or_any: bool = False) -> bool:
        """Whether the code has this word; `or_any` also accepts code that reads attributes without naming them."""


class ValueWriter:
    """Writes one variable. `has_data` then tells if it has a collection or a text, which could be records."""

    def __init__(self, names: Names, *, is_unlimited: bool = False) -> None:
        self._names, self._is_unlimited = names, is_unlimited
        self._count = self._depth = 0
        self.has_data = False

    def text(self, value: Any, name: str = "") -> str:
        """The expression for the value of a variable, key or parameter; raises `UncopyableError`."""
        if self._depth > MAX_DEPTH:
            raise UncopyableError("it contains itself")
        self._depth += 1
        try:
            text = self._device(value, name) or self._plain(value) or self._numeric(value) or self._object(value)
        finally:
            self._depth -= 1
        self._names.objects.append(value)
        return text

    def call(self, function: Any, positional: Iterable[Any] = (), named: Mapping[str, Any] | None = None) -> str:
        """The expression that calls a function with these values."""
        return f"{self.text(function)}({self._arguments(positional, named or {})})"

    def _arguments(self, positional: Iterable[Any], named: Mapping[str, Any]) -> str:
        texts = [self.text(one) for one in positional]
        if all(key.isidentifier() and not iskeyword(key) for key in named):
            return ", ".join([*texts, *(f"{key}={self.text(one, key)}" for key, one in named.items())])
        return ", ".join([*texts, f"**{self.text(dict(named))}"])

    def _limit(self, size: int, maximum: int) -> None:
        if size > maximum and not self._is_unlimited:
            raise RecordsError(
                "it may hold records, and only short constants are copied to the sites", is_too_long=True
            )

    def _device(self, value: Any, name: str) -> str:
        if not is_device(value, name):
            return ""
        torch = self._names.reference(sys.modules["torch"])
        if isinstance(value, bool):
            return f"{torch}.cuda.is_available()"
        choice = f'"cuda" if {torch}.cuda.is_available() else "cpu"'
        return choice if isinstance(value, str) else f"{torch}.device({choice})"

    def _plain(self, value: Any) -> str:
        kind = type(value)
        if kind in _SCALARS:
            self._count += 1
            self._limit(self._count, MAX_VALUES)
            text = f"float('{value}')" if kind is float and not math.isfinite(value) else repr(value)
        elif kind is dict:
            text = "{" + ", ".join(f"{self.text(key)}: {self.text(one, str(key))}" for key, one in value.items()) + "}"
        elif kind in (list, tuple):
            items = ", ".join(map(self.text, value))
            text = f"[{items}]" if kind is list else f"({items}{',' * (len(value) == 1)})"
        elif kind in (set, frozenset):
            text = f"{kind.__name__}([{', '.join(sorted(map(self.text, value)))}])"
        else:
            return ""
        self.has_data |= hasattr(value, "__len__")
        if kind in _SCALARS or not re.search(r"\w\(", text):  # calls are long without holding more
            self._limit(len(text), MAX_CONSTANT_LENGTH)
        return text

    def _numeric(self, value: Any) -> str:
        if is_a(value, "numpy.number", "numpy.bool_", "numpy.str_"):
            return self.call(type(value), [value.item()])
        if is_a(value, "numpy.dtype"):
            return self.call(sys.modules["numpy"].dtype, [str(value)])
        if is_a(value, "torch.dtype", "torch.memory_format"):
            return self._names.reference(sys.modules["torch"]) + str(value).removeprefix("torch")
        if is_a(value, "torch.device"):
            return self.call(type(value), [str(value)])
        if is_a(value, "torch.nn.Parameter") or (is_a(value, "torch.nn.Module") and list(value.parameters())):
            raise UncopyableError("it has weights, which belong into the model")
        if is_a(value, "pandas.Series"):
            return self.call(type(value), [value.to_numpy(), value.index.tolist()])
        if is_a(value, "pandas.Index"):
            return self.call(sys.modules["pandas"].Index, [value.tolist()])
        return self._array(value) if is_array(value) else ""

    def _array(self, value: Any) -> str:
        size = math.prod(value.shape)
        is_vector = size in value.shape and "float" in str(value.dtype)
        self._limit(size, MAX_VECTOR_LENGTH if is_vector else MAX_TABLE_SIZE)
        self._count += size
        self._limit(self._count, MAX_VALUES)
        self.has_data = True
        items = ValueWriter(self._names, is_unlimited=True).text(value.tolist())
        if is_a(value, "numpy.ndarray"):
            return f"{self._names.reference(sys.modules['numpy'])}.array({items}, dtype={str(value.dtype)!r})"
        return f"{self._names.reference(sys.modules['torch'])}.tensor({items}, dtype={self.text(value.dtype)})"

    def _object(self, value: Any) -> str:
        kind = type(value)
        if is_a(value, *_DATA_TYPES):
            raise RecordsError("a dataset is never copied to the sites")
        if isinstance(value, ModuleType):
            return self._names.reference(value) if is_installed(value.__name__) else self._own_module(value)
        is_builtin_method = inspect.isbuiltin(value) and inspect.isclass(value.__self__) and not library_path(value)
        if inspect.ismethod(value) or is_builtin_method:
            return f"{self.text(value.__self__)}.{value.__name__}"
        if isinstance(value, partial):
            return self.call(partial, [value.func, *value.args], value.keywords)
        if inspect.isclass(value) or inspect.isroutine(value) or library_path(value):
            return self._names.reference(value)
        if isinstance(value, Enum):
            return f"{self.text(kind)}[{value.name!r}]"
        if kind in (argparse.Namespace, SimpleNamespace):
            used = {key: one for key, one in vars(value).items() if self._names.is_mentioned(key, or_any=True)}
            return self.call(kind, (), used)
        if is_a(value, "transformers.tokenization_utils_base.PreTrainedTokenizerBase"):
            return self._tokenizer(value)
        if is_a(value, "transformers.configuration_utils.PretrainedConfig"):
            settings = value.to_diff_dict()
            return self.call(
                kind, (), {key: settings[key] for key in sorted(settings.keys() - {"transformers_version"})}
            )
        return self._amp_object(value) or self._standard_object(value) or self._instance(value)

    def _amp_object(self, value: Any) -> str:
        """A constructor's call, so that each site's hardware decides whether mixed precision is on."""
        if (found := amp_call(value)) is None:
            return ""
        kind, device, arguments = found
        if device == "cuda" and not arguments["enabled"] and not sys.modules["torch"].cuda.is_available():
            self._names.warnings.append(
                f"torch disables {kind.__name__} on this machine, and sites with a GPU will enable it: to choose its "
                "arguments, create it inside your function"
            )
            arguments["enabled"] = True
        place = repr(device) if device == "cuda" else self.text(device, "device")  # torch disables "cuda" where it must
        return f"{self.text(kind)}({place}, {self._arguments((), arguments)})"

    def _standard_object(self, value: Any) -> str:
        match value:
            case PurePath():
                return self.call(Path, [str(value)])
            case re.Pattern():
                return self.call(re.compile, [value.pattern, value.flags])
            case logging.Logger():
                return self.call(logging.getLogger, [value.name])
            case defaultdict():
                return self.call(defaultdict, [value.default_factory, dict(value)])
            case dict() if not dataclasses.is_dataclass(value):
                return self.call(type(value), [dict(value)])
            case tuple() if hasattr(value, "_asdict"):
                return self.call(type(value), (), value._asdict())
            case tuple() | list():
                return self.call(type(value), [list(value)])
        return ""

    def _own_module(self, module: ModuleType) -> str:
        """A file of settings that is passed around, or one of models that are chosen by name."""
        members = {
            key: one
            for key, one in vars(module).items()
            if not key.startswith("__") and not isinstance(one, ModuleType) and self._names.is_mentioned(key)
        }
        return self.call(SimpleNamespace, (), members)

    def _tokenizer(self, value: Any) -> str:
        loader, name = sys.modules["transformers"].AutoTokenizer, value.name_or_path
        name = str(Path(name).absolute()) if name and Path(name).is_dir() else name
        with suppress(OSError, ValueError):
            stored = loader.from_pretrained(name, local_files_only=True)
            options = {key: getattr(value, key, None) for key in _TOKENIZER_OPTIONS}
            changed = {key: one for key, one in options.items() if one != getattr(stored, key, None)}
            if loader.from_pretrained(name, local_files_only=True, **changed).get_vocab() == value.get_vocab():
                return f"{self.text(loader)}.from_pretrained({self._arguments([name], changed)})"
        raise RecordsError("its vocabulary is not that of a stored tokenizer (see `save_pretrained`)")

    def _instance(self, value: Any) -> str:
        """A constructor's call if it gives an equal object, and otherwise the attributes."""
        if is_a(value, "torch.nn.Module"):
            value = copy.deepcopy(value).cpu()
        if (arguments := _constructor_arguments(value)) is not None:
            return self.call(type(value), (), arguments)
        if (state := _state(value)) is None:
            raise UncopyableError(f"a {type(value).__name__} has no source code")
        if is_a(value, "torch.nn.Module"):
            empty = vars(sys.modules["torch"].nn.Module())
            state = {key: one for key, one in state.items() if key not in empty or not is_equal(one, empty[key])}
            return f"{self._names.restorer()}({self._arguments([type(value), sys.modules['torch'].nn.Module], state)})"
        return f"{self._names.restorer()}({self._arguments([type(value)], state)})"


def is_a(value: object, *paths: str) -> bool:
    """`isinstance` for classes of libraries that may not have been imported."""
    places = (path.rpartition(".") for path in paths)
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for module, _, name in places)


def is_array(value: object) -> bool:
    """Whether the value is an array or a tensor."""
    return is_a(value, "numpy.ndarray", "torch.Tensor")


def is_data(value: object) -> bool:
    """Whether the value has a type in which people keep records."""
    return is_array(value) or is_a(value, *_DATA_TYPES)


def is_device(value: object, name: str) -> bool:
    """Whether a value describes this machine's hardware, so that each site must choose its own."""
    if "torch" not in sys.modules or "cpu" in name.lower():
        return False
    if isinstance(value, bool):
        return bool(_GPU_FLAG.fullmatch(name)) and value == sys.modules["torch"].cuda.is_available()
    is_named = isinstance(value, str) and ("dev" in name.lower() or value.startswith("cuda"))
    return (is_named or is_a(value, "torch.device")) and bool(_DEVICE_TEXT.fullmatch(str(value)))


def amp_call(value: object) -> tuple[type, str, dict[str, Any]] | None:
    """The class, device and keyword arguments that make this `GradScaler` or `autocast` anew; otherwise None."""
    name = type(value).__name__
    if name not in AMP_CLASSES or not is_a(value, f"torch.amp.{name}") or not library_path(type(value)):
        return None
    state = vars(value)
    arguments = {parameter: state[attribute] for attribute, parameter in _AMP_PARAMETERS.items() if attribute in state}
    return getattr(sys.modules["torch.amp"], name), state.get("_device") or state["device"], arguments


def is_equal(first: Any, second: Any, depth: int = 0) -> bool:
    """Whether two values have the same types and contents."""
    if first is second or type(first) is not type(second) or depth > MAX_DEPTH:
        return first is second
    if is_array(first):
        return first.dtype == second.dtype and bool(first.tolist() == second.tolist())
    if isinstance(first, dict):
        return first.keys() == second.keys() and all(is_equal(first[key], second[key], depth + 1) for key in first)
    if isinstance(first, list | tuple):
        return len(first) == len(second) and all(map(partial(is_equal, depth=depth + 1), first, second))
    if isinstance(first, (*_SCALARS, set, frozenset, PurePath)) or is_a(first, "numpy.generic"):
        return bool(first == second)
    return (state := _state(first)) is not None and is_equal(state, _state(second), depth + 1)


def _state(value: Any) -> dict[str, Any] | None:
    """An object's attributes; None if it has more than those, as an open file or a random generator does."""
    try:
        object.__new__(type(value))
    except TypeError:
        return None
    state: Any = object.__getstate__(value)
    attributes, slots = state if isinstance(state, tuple) else (state, {})
    return {**(attributes or {}), **slots}


def _constructor_arguments(value: Any) -> dict[str, Any] | None:
    """Only constructors of settings, layers and transforms are tried, since others may create files."""
    kind = type(value)
    if not (dataclasses.is_dataclass(kind) or callable(value)):
        return None
    with suppress(Exception), warnings.catch_warnings(action="ignore"):  # the constructor may raise anything
        arguments = {
            name: getattr(value, name)
            for name, parameter in inspect.signature(kind).parameters.items()
            if hasattr(value, name) and not is_equal(getattr(value, name), parameter.default)
        }
        if is_equal(kind(**arguments), value):
            return arguments
    return None
