"""Trains a large case, in this process or on real nodes, and scores its result on each site's distribution."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch

import bflnode
from benchmarks import tabular_network, trees
from bflnode.fl.data.samples import LabelledData, Shard, concatenated, save_shard
from bflnode.fl.models.forest import forest_outputs
from bflnode.fl.models.inference import logits
from bflnode.fl.models.model_file import read_model
from bflnode.fl.sums.scoring import linear_outputs
from bflnode.fl.support.progress import silent
from bflnode.fl.tables.encoding import encoded
from bflnode.fl.tables.readers.reading import read_table
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.models import LoadedModel
from bflnode.node.membership.founding.sites import SiteNetworkOptions, agreed_by, model_settings, sites_in
from bflnode.node.tasks.builder import with_default_participants
from bflnode.node.tasks.sums import resolve_method
from bflnode.node.tasks.task_file import TaskSettings, nest
from bflnode.node.testnets.auto.choice import DataFacts, choose_model
from bflnode.node.testnets.auto.facts import read_facts
from bflnode.node.workers.jobs import SiteScoreJob
from bflnode.node.workers.scoring_jobs import run_site_scores

from . import experiment, nodes, scores, serving
from .cases import AUTO, NO_NOISE, ON_NODES, Case, Split, training_and_test


@dataclass(frozen=True, slots=True)
class Models:
    """A finished task. Outputs are those for the outside samples, as in `nodes.SiteDelivery`.

    Attributes:
        served: the kind and the outputs of the largest site's served model; only with `auto`, and in this process only
            if sizes are unequal.
    """

    architecture: str
    rounds: int
    result_outputs: np.ndarray
    served: tuple[str, np.ndarray] | None = None
    missed_updates: int = 0


def measure(case: Case, split: Split, variant: str, seed: int, *, scratch: Path, cache: Path) -> pd.DataFrame:
    """A row for each site, the largest first."""
    if case.kind != "images":
        nodes.write_sites(split, scratch / "sites")
    settings = {"epsilon": 0} if variant == NO_NOISE else {}
    if variant in (AUTO, ON_NODES):
        settings = choose_model(_facts(case, split, scratch), {}).settings
        case = replace(case, encoder=settings.get("encoder", ""))
    if variant == ON_NODES:
        models = _train_on_nodes(case, split, scratch)
    elif case.kind == "table":
        models = _train_table(case, split, settings, seed, scratch)
    else:
        models = _train_head(case, split, seed, scratch)
    return _score(case, split, models, cache).assign(
        architecture=models.architecture, rounds=models.rounds, missed_updates=models.missed_updates
    )


def _facts(case: Case, split: Split, scratch: Path) -> DataFacts:
    if case.kind == "images":
        return DataFacts(sites=len(split.sites), image_side=max(split.data.inputs.shape[2:]))
    return read_facts(sites_in(scratch / "sites"), len(split.sites), SiteNetworkOptions(target="outcome"), silent)


def _score(case: Case, split: Split, models: Models, cache: Path) -> pd.DataFrame:
    """The references also train on the fifth that nodes hold out, as a site without bflnode could."""
    metric, targets = scores.metric_name(case, split), split.data.targets[split.outside]
    inputs = None if case.kind == "table" else nodes.model_inputs(case, split.data)
    baselines, rows = scores.baselines(case, split, list(split.sites.values()), inputs, cache), []
    for number, (name, own) in enumerate(split.sites.items()):
        outputs = {"result": models.result_outputs} | {key: found[number] for key, found in baselines.items()}
        row = {"site": name, "training_samples": len(own), "metric": metric}
        if number == 0 and models.served:
            row["served_kind"], outputs["served"] = models.served
        weights = split.weights[number]
        rows.append(row | {key: scores.points(metric, targets, found, weights) for key, found in outputs.items()})
    return pd.DataFrame(rows)


def table_task(split: Split, settings: Mapping[str, Any], scratch: Path) -> tuple[TaskSettings, Schema, LabelledData]:
    """The task and the schema that `testnet run --sites` would make, and all samples encoded with that schema."""
    folder, file = scratch / "sites", scratch / "samples.csv"
    agreed, _ = agreed_by(
        folder, sites_in(folder), SiteNetworkOptions(target="outcome", settings=nest(settings)), silent
    )
    task = resolve_method(with_default_participants(model_settings(agreed), len(split.sites)))
    split.data.inputs.assign(outcome=split.data.outcomes).to_csv(file, index=False)
    return task, task.columns, replace(encoded(read_table(file), task.columns), exact=None)


def _train_table(case: Case, split: Split, settings: Mapping[str, Any], seed: int, scratch: Path) -> Models:
    task, schema, data = table_task(split, settings, scratch)
    shards = [Shard(*map(data.take, training_and_test(own)), schema=schema.to_bytes()) for own in split.sites.values()]
    outside, network = data.inputs[split.outside], f"linear/1x1x{schema.features}/{data.classes}"

    def ordered(outputs: np.ndarray) -> np.ndarray:
        return nodes.in_class_order(outputs, schema.class_names, split.data.classes)

    if task.trains_locally:
        given = {"architecture": task.architecture, "rounds": task.rounds, "evaluate_every": task.rounds}
        trained = experiment.train_shards(shards, data.inputs, seed, scratch / "experiment", given)
        return Models(network, task.rounds, ordered(logits(trained.delivered, outside)))
    if not task.grows_trees:
        noise = "local" if task.epsilon else "none"
        *_, last = tabular_network.run_task(schema, shards, noise, seed, task.rounds)
        return Models(network, task.rounds, ordered(linear_outputs(last.model, outside)))
    engine = replace(trees.engine_of(schema, task.rounds, task.depth), learning_rate=task.training.learning_rate)
    # The sites' histograms add up to those of their joined rows, which take far less time.
    joined = replace(shards[0], train=concatenated([shard.train for shard in shards]))
    model = deque(trees.run_task(engine, [joined]), maxlen=1)[0].model
    models = Models(engine.network.id, task.rounds, ordered(forest_outputs(model, outside)))
    if not case.has_unequal_sizes:
        return models
    save_shard(largest := scratch / "largest.npz", shards[0])
    kind, served = served_model(serving.table_job(engine.network.id, model, largest), shards[0], outside)
    return replace(models, served=(kind, ordered(served)))


def _train_head(case: Case, split: Split, seed: int, scratch: Path) -> Models:
    task = experiment.train(case, split, seed, scratch / "experiment", {})
    outside, served = task.inputs[split.outside], None
    if case.has_unequal_sizes:
        served = served_model(serving.network_job(task, 0, seed, scratch), task.shards[0], outside)
    missed = sum(update.cluster is None for one in task.updates for update in one)
    return Models(task.architecture, len(task.updates), logits(task.delivered, outside), served, missed)


def served_model(job: SiteScoreJob, shard: Shard, outside: np.ndarray) -> tuple[str, np.ndarray]:
    kind = run_site_scores(job, 1).best
    chosen = next(one for one in job.candidates if one.kind == kind)
    return kind, serving.predictor(job, chosen, shard.train)(outside)


def _train_on_nodes(case: Case, split: Split, scratch: Path) -> Models:
    """Run the README's two commands on the sites' files, and apply the exported file to the outside samples' files."""
    homes, file = [scratch / "net" / name for name in split.sites], scratch / "result.safetensors"
    trial = ["testnet", "run", "--sites", str(scratch / "sites"), "--keep", str(scratch / "net")]
    outside = split.data.take(split.outside)
    if case.kind == "images":
        for name, rows in split.sites.items():
            own = split.data.take(rows)
            nodes.write_image_files(own.inputs, [scratch / "sites" / name / label for label in own.outcomes])
        nodes.write_image_files(outside.inputs, [samples := scratch / "outside"] * len(split.outside))
    else:
        trial += ["--outcome", "outcome"]
        outside.inputs.to_csv(samples := scratch / "outside.csv", index=False)
    nodes.run_command([*trial, "--architecture", "auto"], scratch / "testnet.log")
    export = ["model", "export", "--home", str(homes[0]), "--which", "global", "-o", str(file)]
    nodes.run_command(export, scratch / "export.log")

    def outputs(model: LoadedModel) -> np.ndarray:
        with torch.no_grad():
            found = torch.cat([model(batch) for batch in model.read(samples).split(64)]).numpy()
        return nodes.in_class_order(found, model.class_names, split.data.classes)

    updates = nodes.read_updates(homes)
    return Models(
        architecture=read_model(file.read_bytes())[1].architecture,
        rounds=len(updates),
        result_outputs=outputs(bflnode.load_model(file)),
        served=(nodes.model_record(homes[0])["site"]["served"], outputs(bflnode.load_model(homes[0]))),
        missed_updates=sum(update.cluster is None for one in updates for update in one),
    )
