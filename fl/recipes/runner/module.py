"""Runs a recipe.py without `train`: keeps its network and data, and hands them to bflnode's own training code.

Import this only after `library.use_library`.
"""

import pkgutil
import traceback
from contextlib import ExitStack
from pathlib import Path
from typing import Any, cast

import numpy as np
import torch

from bflnode.fl.data.samples import DatasetError, LabelledData, load_shard
from bflnode.fl.data.splitting import held_out
from bflnode.fl.models.frozen import FrozenMismatchError, require_same_frozen
from bflnode.fl.models.own_network import OwnModelError, OwnNetwork, own_network
from bflnode.fl.tensors.bundles import bundled, unbundled
from bflnode.fl.tensors.weights import InvalidWeights
from bflnode.fl.train.fitting import TrainingConfig, TrainingError
from bflnode.fl.train.own_classes import with_model_labels
from bflnode.fl.train.own_data import as_dataset, imported_data, lazy_data
from bflnode.fl.train.own_site import evaluate_model, train_round

from .adapter import Config, exchanged, seed_all, seed_call
from .channel import Arrays, Failure, Fault, OwnedArrays, alert
from .native import metric_numbers, with_settings
from .splits import Split


class ModuleRecipe:
    """Answers the requests for one recipe, and is the `OwnSite` of each."""

    network: OwnNetwork
    state: Path
    path: Path | None
    config: TrainingConfig
    _call: Config

    def __init__(self, code: Any) -> None:
        self._code = code
        self._built: OwnNetwork | None = None
        self._site: object = None
        self._data: dict[str, LabelledData] = {}
        self._splits: dict[str, Split] = {}
        self._used: set[str] = set()
        self._uses = ExitStack()
        self._has_stand_in = False
        self._loads_data = callable(getattr(code, "load_data", None))
        self.has_evaluate = callable(getattr(code, "evaluate", None))

    def answer(self, request: dict[str, Any], tensors: OwnedArrays, config: Config) -> tuple[dict[str, Any], Arrays]:
        """The response to any request; raises `Failure`, or whatever the recipe raises."""
        try:
            self._begin(request["data"] and Path(request["data"]), config)
            if request.get("frozen") is not None:
                require_same_frozen(self.network.frozen, request["frozen"])
            with self._uses:
                response, arrays = self._dispatch(request, tensors)
        except FrozenMismatchError as error:
            raise Failure(Fault.FROZEN, str(error)) from error
        except (OwnModelError, DatasetError, TrainingError, InvalidWeights) as error:
            if isinstance(error, OwnModelError) and error.__cause__ is not None:
                traceback.print_exception(error.__cause__)
            has_diverged = isinstance(error, InvalidWeights) or str(error).startswith("training diverged")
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
        return self._data[split]

    def own_metrics(self, model: torch.nn.Module) -> dict[str, float]:
        """Call `evaluate` with the result of `load_data`, or else with a `Dataset` of the imported samples."""
        test = self.data("test")
        samples = (
            with_model_labels(self._splits["test"].samples, self.network) if self._loads_data else as_dataset(test)
        )
        return metric_numbers(self._code.evaluate(model, samples, self._call))

    def warn(self, text: str) -> None:
        """Pass a warning to the node's log and status."""
        alert(text)

    def _begin(self, path: Path | None, config: Config) -> None:
        self._built = self._built or own_network(self._code, config.settings)
        site = (config.state, path, path.stat().st_mtime_ns if path and path.is_file() else None)
        if site != self._site:
            self._site, self.network, self._data, self._splits = site, self._built, {}, {}
        self.state, self.path, self._call, self._used = config.state, path, config, set()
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
                description = {"statistics": sorted(self.network.roles.statistics), "module": self._description()}
                return description, self.network.initial_tensors(self._call.seed)
            case "declare":
                return {}, {}
            case "count":
                return {"samples": len(self.data("train"))}, {}
            case "train":
                response, models = train_round(self, bundled({"start": tensors}))
                return response["training"], unbundled(models)["trained"]
        response, _ = evaluate_model(self, tensors)
        return {"metrics": {}} if self._call.is_pooled and self._has_stand_in else response, {}

    def _description(self) -> dict[str, Any]:
        """The fields of `ModuleSpec`."""
        network, names = self.network, self.network.class_names
        if self.path is not None and not self._loads_data:
            imported = self._imported()
            network = network.checked(imported_data(imported["train"], network).inputs)
            if not names and network.head is not None and imported["train"].classes == network.classes:
                names = imported["train"].class_names
        return {
            "head": network.head_tensors,
            "classes": 0 if network.head is None else network.classes,
            "class_names": names,
            "input_shape": network.input_shape,
            "loads_data": self._loads_data,
            "frozen": network.frozen,
        }

    def _load(self, split: str) -> None:
        if not self._loads_data:
            self._data = {name: imported_data(one, self.network) for name, one in self._imported().items()}
            self.network = self.network.checked(self._data["train"].inputs)
            return
        seed_all(0)  # a random train/test split must be the same in every process
        loaded = self._splits[split] = Split(with_settings(self._code.load_data, self._call, self.path, split))
        data = self._data[split] = lazy_data(with_model_labels(loaded.samples, self.network), self.network)
        if split == "test" and _is_random(data):
            alert("the test samples differ between reads, so the metrics are not repeatable: augment only in training")
        if split == "train" or self.network.head is not None:  # `evaluate` may cut large test images into windows
            self.network = self.network.checked(data.inputs[: 1 if self.network.head is None else 2])

    def _imported(self) -> dict[str, LabelledData]:
        if self.path is None or self.path.is_dir():
            raise OwnModelError(
                "the recipe has no load_data, so it cannot read a folder: import the data with "
                "`bflnode data add NAME PATH`, or define load_data(path, split)"
            )
        shard = load_shard(self.path, exact=False)
        self._has_stand_in = not len(held_out(shard))
        return {"train": shard.train, "test": shard.test}


def _is_random(data: LabelledData) -> bool:
    reads = [data.inputs[:1] for _ in range(4)]
    return not all(np.array_equal(reads[0], other) for other in reads)
