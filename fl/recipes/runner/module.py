"""Runs a recipe.py without `train`: keeps its network and data, and hands them to bflnode's own training code.

Import this only after `library.use_library`.
"""

import pkgutil
import traceback
from contextlib import ExitStack, nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, cast

import torch

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import DatasetError, LabelledData, numbered_classes
from bflnode.fl.data.user_loaders import as_given
from bflnode.fl.models.frozen import FrozenMismatchError, frozen_tensors, require_same_frozen
from bflnode.fl.models.inference import own_model_kernels
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork, own_network
from bflnode.fl.models.own_optimiser import TaskProgress
from bflnode.fl.support.devices import batching, current_batching
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import InvalidWeights
from bflnode.fl.train.fitting import DivergenceError, TrainingConfig, TrainingError
from bflnode.fl.train.own_check import ModelCheck, compare_site_step, stored_samples, tried_network
from bflnode.fl.train.own_classes import with_model_labels
from bflnode.fl.train.own_data import as_dataset, batch_order, first_input, lazy_data, user_loader
from bflnode.fl.train.own_site import evaluate_model, train_round
from bflnode.fl.train.unlabelled import UnlabelledSplitError, skips_unlabelled

from .adapter import Config, exchanged, seed_all, seed_call
from .channel import Arrays, Failure, Fault, OwnedArrays, alert, warn
from .local_tensors import require_same_precision
from .native import metric_numbers, with_settings
from .overlap import require_disjoint
from .splits import GlobalGenerators, Split


class ModuleRecipe:
    """Answers the requests for one recipe, and is the `OwnSite` of each."""

    network: OwnNetwork
    state: Path
    path: Path | None
    config: TrainingConfig
    _call: Config

    def __init__(self, code: Any) -> None:
        self._code = code
        self._generators = GlobalGenerators(code)
        self._built: OwnNetwork | None = None
        self._spec: ModuleSpec | None = None
        self._site: object = None
        self._tried_on: object = None
        self._data: dict[str, LabelledData] = {}
        self._splits: dict[str, Split] = {}
        self._used: set[str] = set()
        self._uses = ExitStack()
        self._has_stand_in = False
        self._loads_data = callable(getattr(code, "load_data", None))
        self.has_evaluate = callable(getattr(code, "evaluate", None))

    def answer(self, request: dict[str, Any], tensors: OwnedArrays, config: Config) -> tuple[dict[str, Any], Arrays]:
        """The response to any request; raises `Failure`, or whatever the recipe raises."""
        if request["action"] == "build" and not request.get("module"):  # describing it may need samples
            seed_all(0)
            with_settings(self._code.build_model, config)
            return {}, {}
        try:
            path = request["data"] and Path(request["data"])
            self._build(request, path, config)
            self._begin(path, config)
            if request.get("frozen") is not None:
                count = len(frozen_tensors(self.network.template, self.network.names))
                require_same_frozen(self.network.frozen, request["frozen"], count)
                if request.get("is_verified"):
                    require_same_precision(self.network.frozen, request["frozen"])
            with self._uses, own_model_kernels(config.device):
                response, arrays = self._dispatch(request, tensors)
                if request["action"] in ("count", "try_training"):
                    self._require_test_labels()
        except FrozenMismatchError as error:
            raise Failure(Fault.FROZEN, str(error)) from error
        except (OwnModelError, DatasetError, TrainingError, InvalidWeights) as error:
            if isinstance(error, OwnModelError) and error.__cause__ is not None:
                traceback.print_exception(error.__cause__)
            has_diverged = isinstance(error, (InvalidWeights, DivergenceError))
            raise Failure(Fault.NOT_FINITE if has_diverged else Fault.UNTRAINABLE, str(error)) from error
        return response, exchanged(arrays)

    def data(self, split: str) -> LabelledData:
        """A split, which is loaded once. Its own random generators are handled as for any recipe."""
        if split not in self._data:
            self._load(split)
            seed_call(self._call)
        if split in self._splits and split not in self._used:
            loaded = self._splits[split]
            self._uses.enter_context(loaded.training(self.state) if split == "train" else loaded.evaluation())
            self._used.add(split)
        self._limit_passes()
        return self._data[split]

    def own_metrics(self, model: torch.nn.Module) -> dict[str, float]:
        """Call `evaluate` with the result of `load_data`, or else with the imported samples as they were given."""
        test = self.data("test")
        samples = (
            with_model_labels(self._splits["test"].samples, self.network)
            if self._splits
            else as_given(as_dataset(test, self.network.sample_shape), test, "test")
        )
        metrics = metric_numbers(self._code.evaluate(model, samples, self._call))
        seed_call(self._call)  # `evaluate` may set a fixed seed, which training must not inherit
        return metrics

    def warn(self, text: str) -> None:
        """Pass a warning to the node's log and status."""
        alert(text)

    def _given_samples(self, split: str) -> Any:
        """The result of `load_data` for a split that `data` has loaded."""
        return self._splits[split].samples

    def _build(self, request: dict[str, Any], path: Path | None, config: Config) -> None:
        """The model follows the task's description. Without a task, a trial makes one.

        A trial on the same data is not repeated: sites use the first model that the code builds, too.
        """
        if request.get("module"):
            spec = ModuleSpec.from_json(request["module"])
            if self._built is None or spec != self._spec:
                self._built, self._site = own_network(self._code, config.settings, spec=spec), None
            self._spec, self._tried_on = spec, None
        elif self._built is None or (request["action"] == "describe" and not request["function"]):
            if (data := _version(path)) != self._tried_on:
                check = ModelCheck(self._code, config.settings, path, warn)
                self._spec = check.describe(config.device)
                self._built, self._tried_on = check.network, data
            self._site = None

    def _begin(self, path: Path | None, config: Config) -> None:
        assert self._built is not None, "the model is built first"
        site = (config.state, *_version(path))
        if site != self._site:
            self._site, self.network, self._data, self._splits = site, self._built, {}, {}
        self.state, self.path, self._call, self._used = config.state, path, config, set()
        progress = TaskProgress(config.round, config.rounds, config.epochs, config.settings)
        self.network = replace(self.network, progress=progress)
        self.config = TrainingConfig(
            learning_rate=config.learning_rate,
            batch_size=config.batch_size,
            epochs=config.epochs,
            seed=config.seed % 2**63,
            device=cast(Any, config.device),
            threads=torch.get_num_threads(),
        )
        seed_call(config)

    def _dispatch(self, request: dict[str, Any], tensors: OwnedArrays) -> tuple[dict[str, Any], Arrays]:
        if request["function"]:
            function = pkgutil.resolve_name(request["function"])
            return cast(tuple[dict[str, Any], Arrays], function(self, tensors, **request["arguments"]))
        match request["action"]:
            case "describe":
                assert self._spec is not None, "the model is built first"
                description = {"statistics": sorted(self.network.roles.statistics), "module": asdict(self._spec)}
                return description, self.network.initial_tensors(self._call.seed)
            case "declare" | "build":
                return {}, {}
            case "count":
                self._check_site()
                return {"samples": len(self.data("train"))}, {}
            case "train":
                response, models = train_round(self, bundled({"start": tensors}))
                return response["training"], unbundled(models)["trained"]
        response, _ = evaluate_model(self, tensors)
        return {"metrics": {}} if self._call.is_pooled and self._has_stand_in else response, {}

    def _check_site(self) -> None:
        """Refuse at approval what would fail in the first round, or train wrongly."""
        train = self.data("train")
        self.data("test")
        if self._loads_data:
            require_disjoint(self._splits["train"], self._splits["test"])
        with self._splits["train"].evaluation() if self._splits else nullcontext():
            if order := batch_order(train):
                order.epoch()
            compare_site_step(self.network, train)

    def _require_test_labels(self) -> None:
        """Public datasets often have an unlabelled test split, which must be refused before a payment or a round."""
        train = self._splits.get("train")
        if train is None or not skips_unlabelled(train.samples, self.network):
            return
        try:
            self.data("test")
        except UnlabelledSplitError:
            raise
        except Exception:  # noqa: BLE001 - a requester's dataset need not have a test split; a round reports the rest
            return

    def _load(self, split: str) -> None:
        if self._loads_data:
            seed_all(0)  # a random train/test split must be the same in every process
            with self._generators.rewound():
                loaded = Split(with_settings(self._code.load_data, self._call, self.path, split))
            self._add_dataset(split, loaded)
            self._report_loader(split)
            return
        stored = stored_samples(self.path)
        self._has_stand_in, names = stored.has_stand_in, stored.class_names
        if isinstance(samples := stored.split(split, self.network), LabelledData):
            self._data = {name: stored.split(name, self.network) for name in stored.splits}
            self._try(self._data["train"])
        else:
            records = getattr(stored.splits[split], "data", stored.splits[split])
            self._add_dataset(split, Split(as_given(samples, records, split, self.network.hooks.form.collate)))
        if self.network.scores and not self.network.label_names and names != numbered_classes(len(names)):
            alert(
                "the task names no classes, so this site numbers its own: unless all sites have the same classes, "
                "publish the task again with `classes`"
            )

    def _add_dataset(self, split: str, loaded: Split) -> None:
        self._splits[split] = loaded
        # Before a task exists, it may still name the classes of stored data.
        knows_classes = self._loads_data or self._tried_on is None
        labelled = with_model_labels(loaded.samples, self.network, alert if knows_classes else lambda _: None)
        data = self._data[split] = lazy_data(labelled, self.network)
        if split == "test" and _is_random(data):
            alert("the test samples differ between reads, so the metrics are not repeatable: augment only in training")
        if split == "train" or self.network.head is not None:
            self._try(data)
        elif "train" not in self._data:  # `evaluate` may cut large test images into windows, so these are not tried
            self._load("train")

    def _report_loader(self, split: str) -> None:
        if loader := user_loader(self._data[split], split):
            for note in loader.notes(split):
                alert(note)

    def _limit_passes(self) -> None:
        """For the rest of this call, passes without gradients take the batch size of the user's test loader."""
        loaders = (user_loader(self._data[split], split) for split in ("test", "train") if split in self._data)
        if loader := next(filter(None, loaders), None):
            self._uses.enter_context(batching(replace(current_batching(), batch_size=loader.batch_size)))

    def _try(self, data: LabelledData) -> None:
        self.network = tried_network(self.network, data, self.config.device, warn)


def _version(path: Path | None) -> tuple[Path | None, int | None]:
    return path, path.stat().st_mtime_ns if path and path.is_file() else None


def _is_random(data: LabelledData) -> bool:
    return len({first_input(data) for _ in range(4)}) > 1
