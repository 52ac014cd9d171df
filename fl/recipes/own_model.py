"""Calls of a recipe whose model bflnode trains. The recipe's code shares that process, so every result is checked."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from bflnode.fl.data.samples import as_float
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.parts import Part
from bflnode.fl.tensors.weights import InvalidWeights, Tensors
from bflnode.fl.train.settings import SiteTraining

from .calls import Request, call, piecewise
from .installation import Installation, RecipeConfig
from .learner import MAX_SAMPLES, OWN_SITE, RecipeLearner, defined_metrics, finite_tensors
from .runner.channel import Arrays, Failure, Fault, OnSteps, PiecewiseArray, require_like

StoreModels = Callable[[Iterator[tuple[str, Part, Tensors]]], None]
"""Stores all parts of a round's models, each given with its model's name, or else none of them. The names, types and
shapes have been checked; it raises `InvalidWeights` for a value that is not finite."""


@dataclass(frozen=True, slots=True)
class Measured:
    """Metrics on some samples. Only a classifier's test has an `evaluation`."""

    metrics: Metrics
    samples: int
    evaluation: Evaluation | None


@dataclass(frozen=True, slots=True)
class TrainedRound:
    """The result of a round. `models` has `trained`, and with personalisation `personal` and `average`.

    After a `Deferral`, a classifier's `post` is empty.
    """

    models: Mapping[str, Tensors]
    received: Measured
    training: Measured
    post: Measured
    generators: str = ""


@dataclass(frozen=True, slots=True)
class Deferral:
    """Leaves a classifier's personalisation and its test to `request_personalisation`.

    Attributes:
        returns_generators: whether it returns the states of the global random generators; never with a secret seed.
    """

    returns_generators: bool


def run_on_module(
    installation: Installation,
    function: Callable[..., object] | str,
    config: RecipeConfig,
    data: Path | None = None,
    tensors: Arrays | None = None,
    **arguments: object,
) -> tuple[dict[str, Any], Arrays]:
    """Run a top-level function of `bflnode.fl` in the recipe's process, and return its unchecked result.

    Args:
        installation: a recipe without `train`.
        function: gets a `train.own_site.OwnSite`, the tensors and the arguments, and returns a JSON object and arrays.
            As `module:name` it needs no torch in this process.
        config: the device, the seed and the time limit.
        data: the dataset that the site reads.
        tensors: float32 and int64 arrays.
        arguments: JSON values.

    Raises:
        RecipeError: the recipe or the function failed.
    """
    name = function if isinstance(function, str) else f"{function.__module__}:{function.__name__}"
    request = Request(name.partition(":")[2], data, config, tensors or {}, function=name, arguments=arguments)
    return call(installation, request, lambda response, arrays: (response, arrays))


def request_round(
    learner: RecipeLearner,
    models: Mapping[str, Tensors | None],
    data: Path,
    config: RecipeConfig,
    training: SiteTraining,
    *,
    share: float = 1.0,
    age: int = 1,
    store: StoreModels | None = None,
    on_steps: OnSteps | None = None,
    deferral: Deferral | None = None,
) -> TrainedRound:
    """Call `own_site.run_round` on `start`, with the optional `before` and `average`; raises `RecipeError`.

    With `store`, the new models go there as they arrive, and the result has none.
    """
    outputs: Sequence[str] = ("trained", "personal", "average") if training.personalises else ("trained",)
    arguments = {"settings": asdict(training), "share": share, "age": age, "is_consumed": True}
    if deferral is not None:
        outputs, arguments["deferral"] = ("trained",), asdict(deferral)
    sent = {name: piecewise(model) for name, model in models.items() if model is not None}

    def parse(response: dict[str, Any], arrays: Any) -> TrainedRound:
        require_like(arrays, bundled(dict.fromkeys(outputs, sent["start"])), Fault.TENSORS)
        received, trained, post = (_measured(response.get(stage)) for stage in ("received", "training", "post"))
        generators = str(response.get("generators", "")) if deferral and deferral.returns_generators else ""
        if store is not None:
            _store_models(store, arrays)
        returned = unbundled(finite_tensors(arrays)) if store is None else {}
        return TrainedRound(returned, received, trained, post, generators)

    request = Request(
        "train",
        data,
        config,
        bundled(sent),
        function=f"{OWN_SITE}:run_round",
        arguments=arguments,
        is_piecewise=store is not None,
        on_steps=on_steps,
    )
    return call(learner.installation, request, parse)


def request_personalisation(
    learner: RecipeLearner,
    models: Mapping[str, Tensors],
    data: Path,
    config: RecipeConfig,
    training: SiteTraining,
    *,
    generators: str,
    store: StoreModels,
) -> Measured:
    """Call `own_site.run_personalisation` on `start` and `average`, and store `personal`; raises `RecipeError`."""
    sent = {name: piecewise(model) for name, model in models.items()}

    def parse(response: dict[str, Any], arrays: Any) -> Measured:
        require_like(arrays, bundled({"personal": sent["start"]}), Fault.TENSORS)
        measured = _measured(response)
        _store_models(store, arrays)
        return measured

    request = Request(
        "personalise",
        data,
        config,
        bundled(sent),
        function=f"{OWN_SITE}:run_personalisation",
        arguments={"settings": asdict(training), "generators": generators},
        is_piecewise=True,
    )
    return call(learner.installation, request, parse)


def _store_models(store: StoreModels, arrays: Mapping[str, PiecewiseArray]) -> None:
    try:
        store(_received_parts(arrays))
    except InvalidWeights as error:
        raise Failure(Fault.NOT_FINITE, f"The {error.detail}: try a lower learning rate.") from error


def _received_parts(arrays: Mapping[str, PiecewiseArray]) -> Iterator[tuple[str, Part, Tensors]]:
    for key, array in arrays.items():
        model, _, name = key.partition("/")
        first = 0
        for piece in array.pieces():
            yield model, {name: slice(first, first + len(piece))}, {name: piece}
            first += len(piece)


def evaluate_model(
    learner: RecipeLearner,
    tensors: Tensors,
    data: Path,
    config: RecipeConfig,
    *,
    has_prior: bool = False,
    smooths_rates: bool = False,
) -> Measured:
    """Evaluate on the test split, optionally with the training split's class rates; raises `RecipeError`."""
    function, arguments = f"{OWN_SITE}:evaluate_model", {"has_prior": has_prior, "smooths_rates": smooths_rates}
    request = Request("evaluate", data, config, tensors, function=function, arguments=arguments)
    return call(learner.installation, request, lambda response, _: _measured(response))


def class_counts(installation: Installation, data: Path, config: RecipeConfig) -> tuple[int, ...]:
    """The number of training samples in each class; raises `RecipeError`."""

    def parse(_: dict[str, Any], arrays: Arrays) -> tuple[int, ...]:
        counts = tuple(arrays["counts"].ravel().tolist()) if "counts" in arrays else ()
        if not all(map(_is_count, counts)) or not 0 < sum(counts) <= MAX_SAMPLES:
            raise Failure(Fault.SAMPLES)
        return counts

    return call(installation, Request("count", data, config, function=f"{OWN_SITE}:count_classes"), parse)


def prototype(
    learner: RecipeLearner, tensors: Tensors, inputs: NDArray[Any], config: RecipeConfig
) -> NDArray[np.float64]:
    """The mean embedding of the inputs, which is not finite if the weights overflow; raises `RecipeError`."""
    assert learner.spec.module is not None, "only a classifier has embeddings"
    shape = (len(inputs), tensors[learner.spec.module.head[0]].shape[1])

    def parse(_: dict[str, Any], arrays: Arrays) -> NDArray[np.float64]:
        require_like(arrays, {"embeddings": np.empty(shape, np.float32)}, Fault.TENSORS)
        with np.errstate(invalid="ignore"):
            return np.asarray(arrays["embeddings"].mean(axis=0, dtype=np.float64))

    sent = bundled({"model": tensors, "probe": {"inputs": inputs if inputs.dtype == np.int64 else as_float(inputs)}})
    request = Request("embed", None, config, sent, function=f"{OWN_SITE}:embed", is_verified=True)
    return call(learner.installation, request, parse)


def _measured(report: object) -> Measured:
    if not isinstance(report, dict) or not _is_count(report.get("samples")):
        raise Failure(Fault.PROTOCOL, "A report lacks its number of samples.")
    evaluation = _evaluation(report["evaluation"]) if "evaluation" in report else None
    return Measured(defined_metrics(report), report["samples"], evaluation)


def _evaluation(fields: Any) -> Evaluation:
    try:
        found = Evaluation(**fields | {"class_accuracies": tuple(fields["class_accuracies"])})
        optional = (one for one in (found.auc, found.baseline, *found.class_accuracies) if one is not None)
        is_valid = all(0 <= one <= 1 for one in (found.accuracy, *optional)) and math.isfinite(found.loss)
    except (TypeError, KeyError, OverflowError) as error:
        raise Failure(Fault.PROTOCOL, repr(error)) from error
    if not is_valid or not _is_count(found.samples):
        raise Failure(Fault.METRICS, "An evaluation is out of range.")
    return found


def _is_count(value: object) -> bool:
    return type(value) is int and 0 <= value <= MAX_SAMPLES
