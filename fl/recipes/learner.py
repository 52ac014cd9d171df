"""Training and evaluation with a recipe. Everything that a recipe returns is checked here."""

import json
import math
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, cast

import numpy as np

from bflnode.fl.data.manifest import ManifestError, ModuleSpec, RecipeSpec
from bflnode.fl.scoring.evaluation import MAX_SAMPLE_LOSS
from bflnode.fl.scoring.metrics import Metrics
from bflnode.fl.support.characters import is_printable
from bflnode.fl.tensors.weights import Tensors, serialize, table_of

from .calls import Request, call, piecewise, stop_processes
from .folder import recipe_digest, recipe_name
from .installation import Installation, RecipeConfig, RecipeError
from .runner.apps import with_standard_names
from .runner.channel import MAX_METRIC_NAME, MAX_METRICS, Arrays, Failure, Fault, require_like

__all__ = [
    "MAX_METRICS",
    "MAX_METRIC_NAME",
    "RecipeConfig",
    "RecipeError",
    "RecipeLearner",
    "build_model",
    "count_samples",
    "describe",
    "describe_recipe",
    "recipe_learner",
    "stop_processes",
    "trial",
]

MAX_SAMPLES = 2**31 - 1
"""A larger count is a mistake."""

OWN_SITE = "bflnode.fl.train.own_site"
"""The module that trains a recipe without `train`. It is not imported here, because the node may have no torch."""

TEST_SAMPLES = "test-samples"
"""The key of `--node-config` by which an owner states the size of the test data, if the recipe does not."""


@dataclass(frozen=True, slots=True)
class RecipeLearner:
    """A recipe for one task. Its process starts with the first call and is kept. Methods raise `RecipeError`."""

    installation: Installation
    spec: RecipeSpec

    def train(self, tensors: Tensors, data: Path, config: RecipeConfig) -> tuple[Tensors, Metrics]:
        """Train on the training split. Returns finite tensors of the same shapes, and the metrics of training."""

        def parse(response: dict[str, Any], trained: Arrays) -> tuple[Tensors, Metrics]:
            require_like(trained, piecewise(tensors), Fault.TENSORS)
            return finite_tensors(trained), _defined(_reported_metrics(response))

        return call(self.installation, Request("train", data, config, tensors), parse)

    def evaluate(self, tensors: Tensors, data: Path, config: RecipeConfig) -> Metrics:
        """The metrics on the test split, which include `loss`."""
        request = Request("evaluate", data, config, tensors)
        return call(self.installation, request, lambda response, _: _metrics(response, needs_loss=True))

    def measure(self, tensors: Tensors, data: Path, config: RecipeConfig, *, is_optional: bool = True) -> Metrics:
        """Like `evaluate`, with any metrics. If it is optional, there are none where the recipe does not evaluate."""
        request = Request("evaluate", data, config, tensors, is_optional)
        return call(self.installation, request, lambda response, _: defined_metrics(response))

    def score(self, tensors: Tensors, data: Path, config: RecipeConfig) -> tuple[Metrics, int]:
        """`measure`, with the number of test samples; that is 0 if neither the recipe nor its owner tells.

        An app's `accuracy` keeps its own scale, because 0.9 can be a percentage too, and rounds must be comparable.
        """
        stated = stated_test_samples(json.loads(self.installation.node_config))

        def parse(response: dict[str, Any], _: Arrays) -> tuple[Metrics, int]:
            samples, metrics = stated or response.get("samples"), _metrics(response, needs_loss=False)
            if "accuracy_percent" in metrics:
                metrics.setdefault("accuracy", metrics["accuracy_percent"])
            is_count = isinstance(samples, int) and 0 < samples <= MAX_SAMPLES
            return metrics, cast(int, samples) if is_count else 0

        return call(
            self.installation, Request("evaluate", data, config, tensors, is_optional=True, is_pooled=True), parse
        )

    def loss(self, tensors: Tensors, data: Path, config: RecipeConfig, *, worst: float = MAX_SAMPLE_LOSS) -> float:
        """The test loss of other clients' weights; infinity if they make it overflow, which is not a failure.

        `worst` bounds each sample's loss, if bflnode evaluates the recipe's classifier itself.
        """

        def parse(response: dict[str, Any], _: Arrays) -> float:
            try:
                return _metrics(response, needs_loss=True)["loss"]
            except Failure as failure:
                if failure.fault is Fault.NOT_FINITE:
                    return math.inf
                raise

        request = Request("evaluate", data, config, tensors, is_verified=True)
        if self.spec.module is not None:
            request = replace(request, function=f"{OWN_SITE}:validation_loss", arguments={"worst": worst})
        return call(self.installation, request, parse)


def recipe_learner(installation: Installation, spec: RecipeSpec) -> RecipeLearner:
    """The learner for a task's recipe; raises `RecipeError` if another recipe is installed."""
    if installation.digest != spec.digest:
        raise RecipeError(f"the task needs the recipe {spec.digest}: approve it with `bflnode recipe add`")
    return RecipeLearner(with_module(installation, spec.module or spec.loop), spec)


def with_module(installation: Installation, module: ModuleSpec | None) -> Installation:
    """The installation whose model must follow a task's description."""
    if module is None:
        return installation
    return replace(installation, frozen=module.frozen, module=json.dumps(asdict(module)))


def stated_test_samples(node_config: Mapping[str, object]) -> int:
    """The owner's number of test samples, or 0 if there is none; raises `RecipeError`."""
    count = node_config.get(TEST_SAMPLES, 0)
    if type(count) is not int or not 0 <= count <= MAX_SAMPLES:
        raise RecipeError(f"{TEST_SAMPLES} is {count!r}: give a whole number, as in --node-config {TEST_SAMPLES}=100")
    return count


def describe_recipe(
    folder: Path, python: str | Path | None = None, seed: int = 0, data: Path | None = None
) -> tuple[RecipeSpec, bytes]:
    """Run a recipe to get its description and its initial model file; raises `RecipeError`.

    `data` is needed only by a Flower client that reads its dataset before it returns initial parameters.
    """
    with trial(folder, python) as installation:
        spec, tensors = describe(installation, RecipeConfig(seed=seed, device="cpu"), data)
    return spec, serialize(tensors)


def describe(installation: Installation, config: RecipeConfig, data: Path | None = None) -> tuple[RecipeSpec, Tensors]:
    """The description and the initial tensors of an installed recipe; raises `RecipeError`."""

    def parse(response: dict[str, Any], tensors: Arrays) -> tuple[RecipeSpec, Tensors]:
        specs = {spec.name: spec for spec in table_of(tensors).tensors}
        try:
            spec = RecipeSpec(
                name=recipe_name(Path(installation.folder)),
                digest=installation.digest,
                tensors=tuple(specs[name] for name in tensors),
                statistics=tuple(name for name in specs if name in response["statistics"]),
                module=_module_spec(response["module"]) if "module" in response else None,
                has_baseline=response.get("has_baseline") is True,
                loop=_module_spec(response["loop"]) if response.get("loop") else None,
            )
        except ManifestError as error:
            raise Failure(Fault.TENSORS, str(error)) from error
        return spec, finite_tensors(tensors)

    return call(installation, Request("describe", data, config), parse)


def build_model(installation: Installation, data: Path | None, config: RecipeConfig) -> None:
    """Have a recipe.py build its model, and compare the frozen tensors with those of the installation's task, if any.

    `data` is not read, but lets a later call on it share the sandbox. Raises `RecipeError`.
    """
    call(installation, Request("build", data, config), lambda *_: None)


def count_samples(installation: Installation, data: Path, config: RecipeConfig) -> int:
    """The number of training samples; raises `RecipeError`. A Flower client trains once to report it."""

    def parse(response: dict[str, Any], _: Arrays) -> int:
        samples = response.get("samples")
        if not isinstance(samples, int) or not 0 < samples <= MAX_SAMPLES:
            raise Failure(Fault.SAMPLES, f"The number of training samples is {samples}.")
        return samples

    return call(installation, Request("count", data, config), parse)


@contextmanager
def trial(
    folder: Path, python: str | Path | None = None, node_config: Mapping[str, object] | None = None
) -> Iterator[Installation]:
    """A temporary installation of a folder. Its log may quote records, so it is deleted: an error has the output."""
    stated_test_samples(node_config or {})
    digest = recipe_digest(folder)
    with (
        tempfile.TemporaryDirectory(prefix="bflnode-state-") as state,
        tempfile.NamedTemporaryFile(prefix="bflnode-recipe-", suffix=".log") as log,
    ):
        try:
            settings = json.dumps(dict(node_config or {}))
            yield Installation(str(folder), digest, str(python or ""), state, log.name, settings)
        except RecipeError as error:
            error.args = (str(error).replace(f": see {log.name}", ": see its output" if error.output else ""),)
            raise
        finally:
            stop_processes(log.name)


def _module_spec(fields: Any) -> ModuleSpec:
    try:
        return ModuleSpec.from_json(fields)
    except (TypeError, AttributeError) as error:
        raise Failure(Fault.PROTOCOL, repr(error)) from error


def finite_tensors(tensors: Arrays) -> Tensors:
    """The same tensors; raises `Failure` if one has a NaN or an infinity."""
    for name, tensor in tensors.items():
        if not np.isfinite(tensor).all():
            raise Failure(Fault.NOT_FINITE, f"Tensor {name} has a NaN or an infinity: try a lower learning rate.")
    return tensors


def defined_metrics(response: dict[str, Any]) -> Metrics:
    """Where nothing depends on the loss, an undefined one is left out like any other metric."""
    metrics = response.get("metrics")
    if isinstance(metrics, dict) and isinstance(loss := metrics.get("loss"), float) and not math.isfinite(loss):
        del metrics["loss"]
    return _metrics(response, needs_loss=False)


def _metrics(response: dict[str, Any], *, needs_loss: bool) -> Metrics:
    """Every caller's test metrics. Names such as a `Trainer`'s `eval_loss` also count as `loss` and `accuracy`."""
    metrics = with_standard_names(_reported_metrics(response))
    if needs_loss and "loss" not in metrics:
        raise Failure(Fault.METRICS, f"Evaluation must report 'loss', but reported {sorted(metrics)}.")
    if needs_loss and not math.isfinite(metrics["loss"]):
        raise Failure(Fault.NOT_FINITE, f"The metric loss is {metrics['loss']}.")
    return _defined(metrics)


def _defined(metrics: Metrics) -> Metrics:
    """A sound model can have undefined metrics in every round, such as the AUC at a site with one class."""
    return {name: value for name, value in metrics.items() if math.isfinite(value)}


def _reported_metrics(response: dict[str, Any]) -> Metrics:
    metrics = response.get("metrics")
    if not isinstance(metrics, dict) or len(metrics) > MAX_METRICS:
        raise Failure(Fault.METRICS, f"Return a dict of at most {MAX_METRICS} numbers.")
    for name, value in metrics.items():
        if not is_printable(name) or not 0 < len(name) <= MAX_METRIC_NAME:
            raise Failure(Fault.METRICS, f"The name {name!r} is not 1 to {MAX_METRIC_NAME} printable characters.")
        if not isinstance(value, float) or (name == "loss" and not math.isfinite(value)):
            raise Failure(Fault.NOT_FINITE, f"The metric {name} is {value}.")
    if not 0 <= _defined(metrics).get("accuracy", 0) <= 1:
        raise Failure(Fault.METRICS, f"The accuracy is {metrics['accuracy']}: report a proportion from 0 to 1.")
    return metrics
