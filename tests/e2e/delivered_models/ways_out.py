"""Every way in which a user can take a model, each giving its outputs for the site's raw test samples."""

import csv
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from runpy import run_path
from typing import Any

import numpy as np
import onnxruntime
import torch
from safetensors.torch import load_file
from tokenizers import Tokenizer

import bflnode
from bflnode.datasets import load_shard
from bflnode.node.actions.prediction.local_models import own_data
from bflnode.node.queries.reader import connect
from bflnode.studies import connect as connect_notebook
from tests.e2e.delivered_models.kinds import KINDS, NOTEBOOKS, TOPICS
from tests.e2e.delivered_models.network import SITE
from tests.e2e.test_first_year import ask, home
from tests.node.command_line import run

NOTICE = "equally frequent"
RESULTS = ("global", "best-round")


@dataclass(frozen=True)
class Samples:
    """Raw samples as a file, and as an array or the rows of a table."""

    file: str
    raw: Any
    truth: Any
    text: str = ""


def held_out_samples(site: str, task: str) -> Samples:
    kind = KINDS[task]
    if kind.dataset == "incomes":
        arrays = np.load(f"{SITE}-incomes/test.npz")
        np.savez("inputs.npz", inputs=arrays["x"])
        return Samples("inputs.npz", arrays["x"], arrays["value" if kind.is_numeric else "y"].ravel())
    with connect(site) as node:
        found = node.model(task=task)
    test = load_shard(own_data(home(site), found), exact=False).test
    if kind.dataset == "points":
        np.savez("inputs.npz", inputs=test.inputs)
        return Samples("inputs.npz", test.inputs, test.labels)

    # The split is secret, and only encoded rows are stored: find the raw rows that have these encodings.
    source, text = (f"{SITE}.csv", "") if kind.dataset == "shard" else (f"{SITE}-tickets.csv", "text")
    encoded = bflnode.load_model(site, task=task, which="global").read(source, text=text).flatten(1)
    places = torch.cdist(torch.tensor(test.inputs).flatten(1).double(), encoded.double()).argmin(1)
    header, *lines = Path(source).read_text().splitlines()
    chosen = [header, *(lines[place] for place in places)]
    Path("inputs.csv").write_text("\n".join(chosen))
    rows = list(csv.DictReader(chosen))
    if text:
        return Samples("inputs.csv", rows, [TOPICS.index(row["topic"]) for row in rows], text)
    truth = [float(row["pulse"]) if kind.is_numeric else int(row["ill"] == "yes") for row in rows]
    return Samples("inputs.csv", rows, truth)


class Ways:
    """The ways to the model of one reported score. Each returns probabilities or predicted values."""

    def __init__(self, site: str, task: str, score: Any, samples: Samples) -> None:
        self.site, self.task, self.score, self.samples, self.kind = site, task, score, samples, KINDS[task]
        self.model = score["kind"]
        self.rates = score["class_rates"] if self.model in RESULTS else None
        self.results = connect_notebook(site, report=lambda _: None).training(task, self.kind.recipe or None).wait()

    def available(self) -> dict[str, Callable[[], Any]]:
        ways = {"command": self.reported_command, "get": self.described_file, "save": self.saved}
        if self.model in ("global", "personalised", "local-only"):
            ways["export"] = self.exported
        if self.task == "own-loop":
            return ways
        ways |= {"predict": self.predicted, "notebook": self.notebook}
        ways |= {form: partial(self.program, form) for form in ("torch", "onnx")}
        if self.model in ("global", "personalised", "local-only"):
            ways["home"] = self.from_home
        if self.kind.recipe:
            ways["state-dict"] = self.state_dict
        return ways

    def reported_command(self) -> Any:
        """The command that stands beside the score."""
        line = self.score["command"].removeprefix("bflnode ")
        if line.startswith("model predict"):
            return self._predict(line.replace("FILE", self.samples.file).replace(" -o OUTPUT.npz", ""))
        self._write(f"{line} --described")
        return self._load("FILE")

    def predicted(self) -> Any:
        rates = f" --class-rates {self.rates}" * (self.rates in ("equal", "pooled"))
        return self._predict(f"model predict {self.samples.file} {self._choice()}{rates}")

    def described_file(self) -> Any:
        self._write(f"model get --described -o FILE {self._choice()}")
        return self._load("FILE")

    def exported(self) -> Any:
        rates = ["--class-rates", "site"] * (self.rates == "site")
        ask(self.site, f"model export -o FILE --force --task {self.task} --which {self.model} {' '.join(rates)}")
        return self._load("FILE")

    def from_home(self) -> Any:
        rates = self.results.model().class_rates.values if self.rates in ("equal", "pooled") else None
        code = self.task if self.task in NOTEBOOKS else None  # which is approved for another interpreter
        model = bflnode.load_model(self.site, task=self.task, which=self.model, class_rates=rates, recipe=code)
        return self._apply(model)

    def notebook(self) -> Any:
        rates = "site" if self.rates == "site" else None
        return self._apply(self.results.model(**self._arguments(), class_rates=rates))

    def saved(self) -> Any:
        rates = "site" if self.rates == "site" else None
        return self._load(self.results.save("FILE", **self._arguments(), class_rates=rates, force=True))

    def state_dict(self) -> Any:
        self._write(f"model get --format state-dict -o FILE {self._choice()}")
        module = run_path(f"{self.kind.recipe}/recipe.py")["build_model"]().eval()
        module.load_state_dict(load_file("FILE"), strict=True)
        return self._finish(module(torch.tensor(self._floats())))

    def program(self, form: str) -> Any:
        self._write(f"model get --format {form} -o program.pt2 {self._choice()}")
        if form == "onnx":
            session = onnxruntime.InferenceSession("program.pt2")
            metadata = session.get_modelmeta().custom_metadata_map
            return session.run(None, self._program_inputs(metadata["about"], metadata.get("tokenizer")))[0]
        files = {"about.json": "", "tokenizer.json": ""}
        module = torch.export.load("program.pt2", extra_files=files).module()
        inputs = self._program_inputs(files["about.json"], files["tokenizer.json"])
        return module(*map(torch.tensor, inputs.values())).detach()

    def _choice(self) -> str:
        options = {
            "best-round": f"--id {self.score['id']}",
            "shared": "--prior" * (self.score["class_rates"] == "site"),
        }
        rates = " --class-rates site" * (self.rates == "site")
        return f"--task {self.task} {options.get(self.model, f'--which {self.model}')}{rates}"

    def _arguments(self) -> dict[str, Any]:
        if self.model in RESULTS:
            return {"best": self.model == "best-round"}
        return {"site": SITE, "which": "local-only" * (self.model == "local-only")}

    def _write(self, line: str) -> None:
        done = run(*line.split(), "--force", "--home", self.site)
        assert done.exit_code == 0, done.output
        assert (NOTICE in done.stderr) == (self.score["class_rates"] == "equal"), done.stderr

    def _predict(self, line: str) -> Any:
        if self.model in ("best-round", "shared") and self.score["class_rates"] is None:
            line += " --no-prior"
        if self.task == "own-loss":
            answer, outputs = ask(self.site, f"{line} -o outputs.npz --force"), np.load("outputs.npz")["outputs"]
        else:
            answer = ask(self.site, line + " --text text" * bool(self.samples.text))
            outputs = [one["value" if self.kind.is_numeric else "probabilities"] for one in answer["predictions"]]
        identity = ("id", "round", "class_rates")
        assert [answer["applied"][key] for key in identity] == [self.score[key] for key in identity], (
            line,
            answer["applied"],
            self.score,
        )
        return outputs

    def _load(self, file: str | Path) -> Any:
        if self.task == "own-loop":
            tensors = load_file(file)
            return self._finish(torch.tensor(self._floats()).flatten(1) @ tensors["weight"].float() + tensors["bias"])
        return self._apply(bflnode.load_model(file, recipe=self.kind.recipe or None))

    def _apply(self, model: Any) -> Any:
        return self._finish(model(model.read(self.samples.file, text=self.samples.text)))

    def _finish(self, outputs: torch.Tensor) -> Any:
        return outputs.detach() if self.kind.is_numeric else outputs.detach().double().softmax(1)

    def _floats(self) -> Any:
        raw = self.samples.raw
        return raw / np.float32(255) if raw.dtype == np.uint8 else raw

    def _program_inputs(self, metadata: str, tokenizer: str | None) -> dict[str, Any]:
        about, raw = json.loads(metadata), self.samples.raw
        assert (about["class_rates"] and about["class_rates"]["source"]) == self.rates
        if tokenizer:
            rows = Tokenizer.from_str(tokenizer).encode_batch([row["text"] for row in raw])
            ids, mask = np.array([row.ids for row in rows]), np.array([row.attention_mask for row in rows])
            return {"input_ids": ids, "attention_mask": mask}
        if "column_names" in about:
            levels = {"no": 0, "yes": 1}
            values = [[levels.get(row[name], row[name]) for name in about["column_names"]] for row in raw]
            return {"input": np.array(values, dtype=np.float32)}
        return {"input": self._floats() if self.kind.recipe else raw}
