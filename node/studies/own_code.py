"""The arguments of `Node.train` that make up an own model, checked for the forms that a recipe needs."""

import copy
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from .capture.live_state import library_patches, preserved
from .capture.recipe_source import HOOKS, WrittenRecipe, class_list, write_recipe
from .capture.recipe_values import is_a, is_equal
from .errors import SettingsError

_LOOP_FUNCTIONS = ("train", "get_weights", "set_weights")

RECIPE_FUNCTIONS = ("load_data", "loss", *HOOKS, "evaluate", *_LOOP_FUNCTIONS)
"""Arguments that go into the recipe of a class, beside `build_model`."""

CODE_KEYS = (*RECIPE_FUNCTIONS, "input_shape", "head", "send_frozen", "include")

SPELLINGS = {"optimizer": "optimiser", "collate_fn": "collate"}
"""PyTorch's own names, which are accepted too."""

_SCHEDULE = "give optimiser=FUNCTION, which takes the parameters and returns (optimiser, scheduler)"

KEY_ADVICE = {
    **dict.fromkeys(("criterion", "loss_fn", "loss_function"), "give it as `loss`"),
    **dict.fromkeys(("scheduler", "lr_scheduler", "schedule"), _SCHEDULE),
    **dict.fromkeys(("training_step", "train_step"), "give step=FUNCTION of the model and one batch"),
    **dict.fromkeys(("train_fn", "train_loop", "fit", "trainer"), "give train=FUNCTION of (model, data, config)"),
    "data_collator": "give it as `collate`",
    "lr": "give it as `learning_rate`",
    "weight_decay": "give optimiser=functools.partial(torch.optim.AdamW, weight_decay=...)",
    "device": "each site chooses its own, with its setting training.device",
}
"""For arguments that people know from other libraries."""

_PARTS_OF_A_LOOP = {
    "loss": "compute the loss there",
    "step": "call it there",
    "optimiser": "make the optimiser there",
    "collate": "give it to your DataLoader as collate_fn",
    "head": "leave it out",
}
"""Arguments of bflnode's own training, and where each belongs beside `train`."""

_CALLS = {
    "build_model": ((0,), "the model is built without arguments", "give `lambda: {name}(...)` or a functools.partial"),
    "collate": ((1,), "`collate` gets a list of samples", "bind its other arguments with functools.partial"),
    "step": ((2,), "`step` gets the model and one batch", "define step(model, batch), which returns the loss"),
    "optimiser": ((1, 2), "`optimiser` gets the parameters", "give `lambda parameters: {name}(...)`"),
    "train": (
        (3,),
        "`train` gets the model, a site's training Dataset and a config",
        "define a function of (model, data, config) that makes the loader and the optimiser, and calls {name}",
    ),
    "get_weights": ((1,), "`get_weights` gets the model", "return the exchanged tensors by name"),
    "set_weights": ((2,), "`set_weights` gets the model and the tensors", "define set_weights(model, weights)"),
    "evaluate": (
        (3,),
        "`evaluate` gets the model, a site's test Dataset and a config",
        "define evaluate(model, data, config), which returns a dict of numbers",
    ),
}
"""The numbers of arguments with which each function can be called, that call in words, and the remedy."""


@dataclass(frozen=True, slots=True)
class LoaderCollate:
    """A `collate` for the sites' stored `DataLoader`s, which an own `train` receives too."""

    function: Callable[..., Any]


@dataclass(frozen=True, slots=True)
class OwnCode:
    """A recipe's functions and constants as live objects, and the variables that may be copied at any size."""

    functions: Mapping[str, Callable[..., Any]]
    constants: Mapping[str, object]
    include: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The model's name, for its task."""
        return _name(self.functions["build_model"]).removeprefix("build_")

    @property
    def has_own_loop(self) -> bool:
        """Whether the code has its own `train`."""
        return "train" in self.functions

    def written(self) -> WrittenRecipe:
        """The source code; raises `SettingsError`."""
        recipe = write_recipe(self.functions, self.constants, self.include)
        patches = _patch_warnings(recipe.text) if self.has_own_loop else ()  # other code is compared by its loss
        return replace(recipe, notes=(*self.notes, *recipe.notes, *patches))

    @contextmanager
    def live(self, recipe: WrittenRecipe) -> Iterator[SimpleNamespace]:
        """The counterpart of the imported recipe, for a trial that leaves the user's variables as they were."""
        functions = dict(self.functions)
        if is_a(functions.get("loss"), "torch.nn.Module"):
            functions["loss"] = copy.deepcopy(functions["loss"])
        with preserved(recipe.objects):
            yield SimpleNamespace(**functions, **recipe.constants)


def own_code(model: Callable[[], Any], arguments: Mapping[str, Any], classes: object = None) -> OwnCode:
    """The code in a call's `CODE_KEYS`; raises `SettingsError`."""
    functions = {"build_model": model, **{key: arguments[key] for key in RECIPE_FUNCTIONS if key in arguments}}
    _require_one_loop(arguments)
    if isinstance(collate := functions.get("collate"), LoaderCollate):
        functions["collate"] = collate.function
    notes = []
    if is_a(functions.get("optimiser"), "torch.optim.Optimizer"):
        functions["optimiser"] = _optimiser_factory(functions["optimiser"])
        notes.append("Each site makes a new optimiser with the same settings, for all trainable parameters.")
    if functions.keys() >= {"loss", "step"}:
        raise SettingsError("`step` computes the loss, so `loss` would be unused: leave it out, and call it in `step`")
    for role, function in functions.items():
        _require_callable(role, function)
    constants: dict[str, object] = {} if classes is None else {"CLASSES": class_list(classes)}
    if "train" in functions:
        constants["BASELINE"] = True
    if hooks := [name for name in HOOKS if name in functions]:
        constants["HOOKS"] = hooks
    if "input_shape" in arguments:
        constants["INPUT_SHAPE"] = _items(arguments["input_shape"], int, "input_shape=(1, 8, 8)")
    if "head" in arguments:
        (constants["HEAD"],) = _items([arguments["head"]], str, 'head="fc"')
    if "send_frozen" in arguments:
        constants["SEND_FROZEN"] = list(_items(arguments["send_frozen"], str, 'send_frozen=["ema"]'))
    include = _items(arguments.get("include", ()), str, 'include=["vocabulary"]')
    return OwnCode(functions, constants, include, tuple(notes))


def _patch_warnings(recipe: str) -> Iterator[str]:
    """A recipe has the definitions that the functions need, but not the script's other statements."""
    for patch in library_patches():
        attribute = re.escape(patch.rpartition(".")[2])
        if not re.search(rf"(?<!self)\.{attribute} = |setattr\(.*['\"]{attribute}['\"]", recipe):
            yield (
                f"Warning: your code has replaced {patch}, but the sites will run the library's own: if training "
                "needs that patch, make it inside the function that builds the model."
            )


def _require_one_loop(arguments: Mapping[str, Any]) -> None:
    """Either bflnode trains the model, or `train` does."""
    if "train" not in arguments:
        for key in (key for key in _LOOP_FUNCTIONS if key in arguments):
            raise SettingsError(f"`{key}` needs your own `train`: leave it out, since frozen parameters are not sent")
        return
    for key, place in _PARTS_OF_A_LOOP.items():
        if key in arguments and not isinstance(arguments[key], LoaderCollate):
            raise SettingsError(f"`{key}` would be ignored, because `train` is the whole training loop: {place}")


def _items(value: object, kind: type, example: str) -> tuple[Any, ...]:
    if not isinstance(value, list | tuple) or not all(isinstance(one, kind) for one in value):
        raise SettingsError(f"`{example.partition('=')[0]}` has another type: write it as in {example}")
    return tuple(value)


def _require_callable(role: str, function: Any) -> None:
    name = _name(function)
    if role == "build_model" and is_a(function, "torch.nn.Module"):
        raise SettingsError(
            f"each site builds the model from source code, but this {name} is built already: give a class, or "
            f"`lambda: {name}(...)`. Trained weights go into a safetensors file for `initial`"
        )
    if role == "loss" and inspect.isclass(function):
        raise SettingsError(f"`loss` is a class: give an instance, such as {name}()")
    if not callable(function):
        examples = {"optimiser": ", such as torch.optim.AdamW", "loss": ", or an object such as nn.MSELoss()"}
        raise SettingsError(f"`{role}` is a {name}: give a class or a function{examples.get(role, '')}")
    if role in _CALLS:
        from bflnode.fl.models.own_batches import Parameters  # imports torch

        (counts, call, remedy), parameters = _CALLS[role], Parameters.of(function)
        if not any(map(parameters.accept, counts)):
            required = ", ".join(parameters.names[: parameters.required])
            raise SettingsError(f"{call}, but {name} takes ({required}): {remedy.format(name=name)}")


def _optimiser_factory(optimiser: Any) -> Callable[..., Any]:
    group, *others = optimiser.param_groups
    if others:
        raise SettingsError(
            "the optimiser's parameter groups belong to your own copy of the model: give "
            f"`lambda model: {_name(optimiser)}(...)`"
        )
    if "initial_lr" in group:
        raise SettingsError(f"the optimiser has a scheduler, which would be lost: {_SCHEDULE}")
    _, *parameters = inspect.signature(type(optimiser)).parameters.values()
    changed = [one.name for one in parameters if not is_equal(group.get(one.name, one.default), one.default)]
    kind: Callable[..., Any] = type(optimiser)
    return partial(kind, **{key: group[key] for key in ("lr", *changed) if key in group})


def _name(function: Any) -> str:
    if isinstance(function, partial):
        return _name(function.func)
    name = str(getattr(function, "__name__", type(function).__name__))
    return name if name.isidentifier() else "model"
