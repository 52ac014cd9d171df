"""Sixteen models as people write them, and each way out, scored by their own plain PyTorch code.

A file in `notebooks/` has `data(seed)`, the arguments `TRAIN` of the training call, and `score(model, batch)`.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import torch
from safetensors.torch import load_file
from torch.utils.data import default_collate

from bflnode.datasets import load_shard
from bflnode.fl.data.stored_samples import read_samples
from bflnode.node.actions.prediction.local_models import own_data
from bflnode.node.queries.reader import connect
from tests.e2e.delivered_models.kinds import KINDS, notebook
from tests.e2e.delivered_models.ways_out import Samples, Ways
from tests.e2e.test_first_year import ask, home
from tests.node.command_line import run

DIAGNOSES = ("asthma", "flu", "none")

Metrics = dict[str, float]


def held_out_batch(site: str, task: str) -> Samples:
    """The site's test samples in the form of the user's own loader."""
    with connect(site) as node:
        found = node.model(task=task)
    path = own_data(home(site), found)
    if stored := read_samples(path):
        collate = notebook(task).TRAIN.get("collate_fn", default_collate)
        batch = collate([stored.test[index] for index in range(len(stored.test))])
    else:
        shard = load_shard(path, exact=False)
        inputs, names = shard.test.inputs.reshape(-1, *shard.sample_shape or shard.input_shape), shard.test.class_names
        labels = [DIAGNOSES.index(names[one]) if "flu" in names else one for one in shard.test.labels]
        batch = torch.tensor(inputs), torch.tensor(labels)
    first = batch if isinstance(batch, torch.Tensor) else batch["input_ids" if isinstance(batch, dict) else 0]
    np.savez("inputs.npz", inputs=first)
    return Samples("inputs.npz", batch, None)


class NotebookWays(Ways):
    """Each way returns the metrics of the notebook's `score`, or none after a refusal that names another way."""

    def available(self) -> dict[str, Callable[[], Any]]:
        ways = super().available()
        if not KINDS[self.task].maps_one_tensor:
            ways["predict"] = partial(self._refused, "model predict inputs.npz -o refused.npz")
            ways |= {
                form: partial(self._refused, f"model get --format {form} -o refused") for form in ("torch", "onnx")
            }
        return ways

    def state_dict(self) -> Metrics:
        self._write(f"model get --format state-dict -o FILE {self._choice()}")
        module = notebook(self.task).TRAIN["model"]().eval()
        module.load_state_dict(load_file("FILE"), strict=True)
        return self._apply(module)

    def program(self, form: str) -> Metrics:
        self._write(f"model get --format {form} -o program.pt2 {self._choice()}")
        inputs = np.load("inputs.npz")["inputs"]
        if form == "onnx":
            outputs = torch.tensor(onnxruntime.InferenceSession("program.pt2").run(None, {"input": inputs})[0])
        else:
            outputs = torch.export.load("program.pt2").module()(torch.tensor(inputs))
        return self._apply(lambda _: outputs.log() if self.kind.assumes_equal_rates else outputs)

    def _predict(self, line: str) -> Metrics:
        if self.kind.assumes_equal_rates:
            outputs = torch.tensor(super()._predict(line)).log()
        else:
            ask(self.site, f"{line} -o outputs.npz --force")
            outputs = torch.tensor(np.load("outputs.npz")["outputs"])
        return self._apply(lambda _: outputs)

    def _refused(self, line: str) -> Metrics:
        done = run(*f"{line} {self._choice()} --home {self.site}".split())
        assert (done.exit_code, "load_model" in done.stderr) == (1, True), done.output
        assert not list(Path().glob("refused*"))
        return {}

    def _apply(self, model: Any) -> Metrics:
        with torch.no_grad():
            return {name: float(value) for name, value in notebook(self.task).score(model, self.samples.raw).items()}
