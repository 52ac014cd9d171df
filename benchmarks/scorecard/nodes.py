"""Trains a split on real nodes with no training setting, and applies the delivered models to the outside samples."""

import logging
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import tomli_w
import torch
from PIL import Image
from scipy.optimize import linear_sum_assignment
from scipy.spatial.distance import cdist

import bflnode
from bflnode import client, studies
from bflnode.fl.data.samples import as_float, load_shard
from bflnode.fl.data.splitting import all_records
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.encoders.cached import embed_images, embed_texts
from bflnode.fl.encoders.encoder import load_encoder
from bflnode.fl.models.model_file import read_model
from bflnode.models import LoadedModel
from bflnode.node.actions.prediction.local_models import current_model, own_data
from bflnode.node.config.home import Home
from bflnode.node.queries.reader import open_reader

from .cases import DEFAULT, Case, Dataset, ScorecardError, Split, training_and_test

UNKNOWN_CLASS_LOGIT = -1e4
"""For a class that a model does not know: its probability is 0."""

MATCH_TOLERANCE = 1e-2
"""The L2 distance up to which a stored sample is one of the site's. Embeddings vary slightly with their batch."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SiteDelivery:
    """A site's models. Outputs are those for the outside samples: logits in the dataset's class order, or one value.

    Attributes:
        training_rows: the rows that the node has trained on, and not held out for testing.
        served_kind: the model in service: global, personalised or local-only.
        global_outputs: of the global model with the site's class rates.
    """

    training_rows: np.ndarray
    served_kind: str
    served_outputs: np.ndarray
    global_outputs: np.ndarray


@dataclass(frozen=True, slots=True)
class Update:
    """A site's update in one round.

    Attributes:
        cluster: None if the update was left out.
        has_label_report: whether the site's label check has warned.
    """

    cluster: int | None
    has_label_report: bool


@dataclass(frozen=True, slots=True)
class Delivery:
    """The outcome of a task.

    Attributes:
        missed_updates: sites' rounds that were not aggregated, for example because the machine was busy.
        inputs: all of the split's samples as the model takes them, (samples, channels, height, width) float32.
        result_outputs: of the result's file as it is.
        pooled_rates_outputs: of that file with the exact class rates of all training samples, if it states rates.
        updates: by round and site.
    """

    architecture: str
    rounds: int
    missed_updates: int
    inputs: np.ndarray
    result_outputs: np.ndarray
    pooled_rates_outputs: np.ndarray
    sites: list[SiteDelivery]
    updates: list[list[Update]]


def train(case: Case, split: Split, epsilon: str, seed: int, folder: Path) -> None:
    """Run one task to its end, and leave the stopped homes in `folder/net`.

    Images take the notebook's route, whose published task has a fifth of a founding task's rounds. Only `testnet run`
    drafts a schema and supports encoders.
    """
    if case.kind == "images" and not case.encoder:

        def arrays(rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
            return split.data.inputs[rows], split.data.outcomes[rows]

        # Grouped sites hold out the same samples as in an experiment, so that both share their references.
        sites = {
            name: tuple(map(arrays, training_and_test(rows))) if split.groups else arrays(rows)
            for name, rows in split.sites.items()
        }
        with studies.start_testnet(sites=sites, seed=seed, directory=folder / "net", report=_log.info) as net:
            net.train().wait()
        return
    options = ["--sites", str(folder / "sites"), "--keep", str(folder / "net")]
    if case.kind == "images":
        _write_images(split, folder / "sites")
    else:
        write_sites(split, folder / "sites")
        options += ["--outcome", "outcome"]
    if case.kind == "text":
        options += ["--text", "text"]
    if case.encoder:
        options += ["--encoder", case.encoder]
    if epsilon != DEFAULT:
        options += ["--set", f"epsilon={epsilon}"]
    run_command(["testnet", "run", *options], folder / "testnet.log")


def write_sites(split: Split, folder: Path) -> None:
    """Write each site's table. A column mapping confirms its units, which a node questions at natural sites."""
    folder.mkdir()
    factors = dict.fromkeys(split.data.inputs.select_dtypes("number"), 1)
    for name, rows in split.sites.items():
        own = split.data.take(rows)
        own.inputs.assign(outcome=own.outcomes).to_csv(folder / f"{name}.csv", index=False)
        if factors and split.data.origins is not None:
            (folder / f"{name}.toml").write_text(tomli_w.dumps({"factor": factors}))


def _write_images(split: Split, folder: Path) -> None:
    folder.mkdir()
    for name, rows in split.sites.items():
        train, test = map(split.data.take, training_and_test(rows))
        arrays = {"x_train": train.inputs, "y_train": train.targets, "x_test": test.inputs, "y_test": test.targets}
        np.savez(folder / f"{name}.npz", class_names=split.data.classes, **arrays)


def write_image_files(images: np.ndarray, folders: Sequence[Path]) -> None:
    """Write each image into its folder without loss, under names that sort as the images do."""
    for number, (pixels, folder) in enumerate(zip(images, folders, strict=True)):
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(pixels.transpose(1, 2, 0)).save(folder / f"{number:06}.png", compress_level=0)


def model_inputs(case: Case, data: Dataset) -> np.ndarray:
    """Images or texts as the model takes them. bflnode caches embeddings, so each is computed once."""
    if not case.encoder:
        return as_float(data.inputs)
    encoder = load_encoder(resolve_encoder(case.encoder))
    if case.kind == "text":
        return embed_texts(encoder, list(data.inputs["text"]))
    return embed_images(encoder, data.inputs, len(data.inputs))


def run_command(words: list[str], log: Path) -> None:
    """The command has its own process group, so it gets Ctrl-C exactly once, and has time to stop its nodes."""
    command = [sys.executable, "-P", "-m", "bflnode.node.cli", *words]
    with (
        log.open("wb") as file,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0) as child,
    ):
        try:
            child.wait()
        except KeyboardInterrupt:
            child.send_signal(signal.SIGINT)
            child.wait()
            raise
    if child.returncode:
        ending = "\n".join(log.read_text().splitlines()[-10:])
        raise ScorecardError(f"bflnode {' '.join(words[:2])} ended with exit code {child.returncode}:\n{ending}")


def collect(case: Case, split: Split, folder: Path) -> Delivery:
    """Load the models that `train` has left in a folder, as a user's program would."""
    homes = [folder / "net" / name for name in split.sites]
    file = studies.connect(homes[0], report=_log.info).training(0).wait().save(folder / "result.safetensors")
    result, samples = bflnode.load_model(file), folder / "samples.csv"
    if case.kind == "images":
        inputs = torch.from_numpy(model_inputs(case, split.data))
    else:
        split.data.inputs.to_csv(samples, index=False)
        inputs = result.read(samples)

    def outputs(model: LoadedModel) -> np.ndarray:
        own_inputs = model.read(samples) if case.kind == "table" else inputs  # a site may map its columns
        with torch.no_grad():
            found = torch.cat([model(batch) for batch in own_inputs[split.outside].split(64)]).numpy()
        return in_class_order(found, model.class_names, split.data.classes)

    def class_counts(rows: np.ndarray) -> list[float]:
        return [np.sum(split.data.outcomes[rows] == name) + 0.5 for name in result.class_names]

    sites = []
    for home, rows in zip(homes, split.sites.values(), strict=True):
        served, shared = bflnode.load_model(home), bflnode.load_model(home, which="global")
        record = model_record(home)
        positions = training_positions(own_data(Home(home), record), inputs[rows].numpy(), split.data.take(rows))
        if shared.class_rates is not None:  # they are those of all sites
            shared = bflnode.load_model(home, which="global", class_rates=class_counts(rows[positions]))
        sites.append(SiteDelivery(rows[positions], record["site"]["served"], outputs(served), outputs(shared)))
    result_outputs = pooled_rates_outputs = outputs(result)
    if result.class_rates is not None:
        counts = class_counts(np.concatenate([site.training_rows for site in sites]))
        pooled_rates_outputs = outputs(bflnode.load_model(file, class_rates=counts))
    updates = read_updates(homes)
    return Delivery(
        architecture=read_model(file.read_bytes())[1].architecture,
        rounds=len(updates),
        missed_updates=sum(update.cluster is None for one in updates for update in one),
        inputs=inputs.numpy(),
        result_outputs=result_outputs,
        pooled_rates_outputs=pooled_rates_outputs,
        sites=sites,
        updates=updates,
    )


def model_record(home: Path) -> Mapping[str, Any]:
    with open_reader(Home(home)) as reader:
        return current_model(reader)


def read_updates(homes: list[Path]) -> list[list[Update]]:
    accounts = []
    for home in homes:
        with client.connect(home) as node:
            accounts.append(node.account()["account"])
    with client.connect(homes[0]) as node:
        rounds = [node.round(line["number"])["clients"] for line in node.rounds()]
    found = [{one["account"]: Update(one["cluster"], bool(one.get("label_report"))) for one in own} for own in rounds]
    return [[own.get(account, Update(None, False)) for account in accounts] for own in found]


def in_class_order(outputs: np.ndarray, names: tuple[str, ...], classes: tuple[str, ...]) -> np.ndarray:
    """A model's logits for `names`, with a column for each of the dataset's classes."""
    if not classes:
        return outputs
    if unknown := sorted(set(names) - set(classes)):
        raise ScorecardError(f"the model has a class {unknown[0]!r} that the dataset lacks: rename that class")
    ordered = np.full((len(outputs), len(classes)), UNKNOWN_CLASS_LOGIT)
    ordered[:, [classes.index(name) for name in names]] = outputs
    return ordered


def training_positions(dataset: Path, inputs: np.ndarray, own: Dataset) -> np.ndarray:
    """The positions of the node's training samples among those of its site, whose model inputs are given.

    A node splits its data by a secret key and stores no row numbers, so the stored samples are matched one to one with
    the site's. The outcomes decide between equal inputs.
    """
    shard = load_shard(dataset, exact=False)
    stored = all_records(shard)
    distances = cdist(as_float(stored.inputs).reshape(len(stored), -1), inputs.reshape(len(inputs), -1))
    if own.classes:
        mismatches = np.array(stored.class_names)[stored.labels][:, None] != own.outcomes
    else:
        mismatches = np.abs(stored.targets[:, None] - own.targets) / np.ptp(own.targets)
    pairs = linear_sum_assignment(distances + MATCH_TOLERANCE * mismatches)
    if len(stored) != len(inputs) or distances[pairs].max() > MATCH_TOLERANCE:
        raise ScorecardError(
            f"the {len(stored)} samples in {dataset} differ from the {len(inputs)} of its site, so the references "
            "cannot train on the same ones: see the import's warnings with --keep"
        )
    return np.sort(pairs[1][: len(shard.train)])
