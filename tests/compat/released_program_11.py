"""Custom methods written against 0.10.0: `python released_program_11.py FOLDER` prints its findings as JSON.

Its package has two methods, which together override every hook, and read or set every field. Each hook notes what it
was given. They run in experiments on a built-in model, on a recipe's classifier and on a recipe with its own loss, and
once without an experiment. The first experiment fails in its last round, is copied to `stopped/`, and is resumed by two
workers. Never adapt this file to a later version.
"""

import csv
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from bflnode.client import column, read_runs

PACKAGE = '''
import json
import os
from dataclasses import asdict, dataclass, replace

import numpy as np
import torch

from bflnode.fl.aggregate.strategies import AggregationRule
from bflnode.methods import (
    AggregationInput, AggregationResult, ClientContext, ClientUpdate, FedAvg, Method, MethodError, Tensors,
    TrainingConfig, TrainingError, Update, Work, by_cluster, learn, learning, merged, same_for_all,
)

CONFIG = (
    "optimiser", "learning_rate", "batch_size", "epochs", "seed", "device", "threads", "label_smoothing",
    "shifts_images", "is_first_version",
)


def note(method, place, **facts):
    if path := os.environ.get("LAB_NOTES"):
        with open(path, "a") as notes:
            notes.write(json.dumps([f"{method.name} {place}", facts]) + "\\n")


def norms(tensors: Tensors):
    return {name: float(np.linalg.norm(tensor)) for name, tensor in tensors.items()}


def weights(model) -> Tensors:
    return {name: tensor.detach().cpu().numpy().copy() for name, tensor in model.state_dict().items()}


def settings(config: TrainingConfig):
    return {name: getattr(config, name) for name in CONFIG}


def described(architecture):
    return [architecture.id.partition("/")[0], list(architecture.input_shape), architecture.classes]


def note_client(method, hook, local: ClientContext):
    note(
        method, f"{hook} {local.round} {local.client}", rounds=local.rounds, restarts=local.restarts_momentum,
        architecture=described(local.architecture), samples=[len(local.shard.train), len(local.shard.test)],
        config=settings(local.config), received=norms(local.received), kept=norms(local.kept),
    )


def note_update(sent: ClientUpdate):
    return {
        "client": sent.client, "samples": sent.samples, "histogram": list(sent.histogram),
        "received": norms(sent.received), "tensors": norms(sent.tensors),
    }


def note_round(method, gathered: AggregationInput):
    note(
        method, f"aggregate {gathered.round}", seed=str(gathered.seed), clients=gathered.clients,
        architecture=described(gathered.architecture), sent=[note_update(one) for one in gathered.sent],
        combine=[gathered.combine.name, gathered.combine.hostile, gathered.combine.clip],
        probe=None if gathered.probe is None else len(gathered.probe), has_matrix=gathered.matrix is not None,
        uses_median_statistics=gathered.uses_median_statistics, has_group_models=gathered.has_group_models,
    )


@dataclass(frozen=True, kw_only=True)
class Neighbours(Method):
    """Clients keep a tensor of their own, and share a model with the clients whose number has the same parity."""

    name = "neighbours"
    source = "an example"
    clusters: int = 1
    server_step: float = 1.0
    keeps_tensor: bool = False
    needs: str = "adam"

    def __post_init__(self):
        if self.clusters < 1:
            raise MethodError("clusters must be positive")

    def check_training(self, config: TrainingConfig) -> None:
        note(self, "check_training", config=settings(config), own=asdict(self))
        if config.optimiser != self.needs:
            raise MethodError(f"neighbours needs the optimiser {self.needs}")

    def start(self, architecture, initial: Tensors, seed: int) -> Tensors:
        note(self, "start", architecture=described(architecture), initial=norms(initial), seed=seed)
        return {name: tensor * np.float32(0.9) for name, tensor in super().start(architecture, initial, seed).items()}

    def train(self, local: ClientContext) -> Update:
        if os.environ.get("LAB_FAILS") and local.round == local.rounds:
            raise TrainingError("the laboratory has closed")
        note_client(self, "train", local)
        model, epochs = local.classifier(local.received, local.kept), []
        config = replace(local.config, epochs=local.config.epochs + 1)
        losses = learn(model, local.shard.train, config, on_progress=lambda *progress: epochs.append(progress))
        note(self, f"learn {local.round} {local.client}", losses=list(losses), reports=len(epochs))
        trained = weights(model)
        kept = {name: trained[name] for name in sorted(trained)[:1] if self.keeps_tensor}
        return Update(sent=trained, kept=kept, model=model, loss=losses[-1], start=local.classifier())

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        note_round(self, gathered)
        parities = np.array([one.client % 2 for one in gathered.sent])
        matrix = np.where(parities[:, None] == parities, 10_000, 0).astype(np.int16)
        labels = gathered.clustered(matrix, self.clusters)
        rule = AggregationRule(combination=gathered.combine, server_step=self.server_step)
        result = by_cluster(labels, gathered.outputs(rule, labels))
        note(
            self, f"result {gathered.round}", labels=list(result.labels), single=list(gathered.cluster(matrix, 1)),
            received=[norms(one) for one in result.received], newcomers=norms(result.newcomers),
        )
        newcomers = gathered.combined([0] * len(labels))[0]
        return AggregationResult(received=result.received, newcomers=newcomers, labels=result.labels)

    def personal_model(self, local: ClientContext) -> torch.nn.Module:
        note_client(self, "personal_model", local)
        return local.classifier(merged(local.received, local.kept))

    def general_model(self, local: ClientContext) -> torch.nn.Module:
        note_client(self, "general_model", local)
        return local.classifier()


@dataclass(frozen=True, kw_only=True)
class Halves(FedAvg):
    """Clients train twice in a batch, and send every other tensor."""

    name = "halves"
    source = "an example"

    def work(self, local: ClientContext) -> Work[Update]:
        note_client(self, "work", local)
        first = yield from super().work(local)
        model, epochs = first.model, []
        losses = yield from learning(
            model, local.shard.train, local.config, lambda *progress: epochs.append(progress), start=first.sent
        )
        note(self, f"learning {local.round} {local.client}", losses=[first.loss, *losses], reports=len(epochs))
        sent = dict(sorted(weights(model).items())[local.round % 2 :: 2])
        return Update(sent=sent, kept=first.kept, model=model, loss=losses[-1])

    def aggregate(self, gathered: AggregationInput) -> AggregationResult:
        note_round(self, gathered)
        mean = super().aggregate(gathered).newcomers
        return same_for_all(gathered, merged(gathered.sent[0].received, mean))
'''

BY_HAND = """
from bflnode import datasets, models
from bflnode.fl.aggregate.robust import RobustRule
from lab import *

method, network, shard = Halves(), models.architecture("linear/1x8x8/10"), datasets.load("digits")
start = method.start(network, weights(network.load(network.initial_weights(seed=0))), 0)
sent = []
for client in range(2):
    config = TrainingConfig(optimiser="sgd", learning_rate=0.1, epochs=1, seed=client, device="cpu")
    local = ClientContext(client=client, round=1, architecture=network, shard=shard, config=config, received=start)
    update, labels = method.train(local), shard.train.histogram()
    sent.append(ClientUpdate(client=client, samples=sum(labels), histogram=labels, received=start, tensors=update.sent))
gathered = AggregationInput(
    round=1, seed=5, architecture=network, clients=2, sent=tuple(sent), probe=shard.test,
    cluster=lambda matrix, count: [0] * len(matrix), combine=RobustRule(),
)
note(method, "result", newcomers=norms(method.aggregate(gathered).newcomers))
"""

CLASSIFIER = """from torch import nn


def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 12), nn.Tanh(), nn.Linear(12, 10))
"""

OWN_LOSS = """

def loss(outputs, targets):
    return nn.functional.mse_loss(outputs, nn.functional.one_hot(targets, 10).float())
"""

COMMON = """
clients = 4
evaluate_every = 2
data.samples = 240
training = { optimiser = "sgd", learning_rate = 0.2, batch_size = 16, epochs = 2, device = "cpu" }
methods = [
    { name = "neighbours", clusters = 2, server_step = 0.8, keeps_tensor = true, needs = "sgd", interpolation = 0.7 },
    { name = "halves", label = "alternating", interpolation = 0.5, image_shifts = "auto" },
]
"""

EXPERIMENTS = {
    "builtin": 'rounds = 3\nsample = 3\nrobust = { name = "norm-clipping", clip = 1.5 }\nattack.name = "scale"',
    "classifier": 'rounds = 2\nrecipe = "classifier-code"',
    "loss": 'rounds = 2\nrecipe = "loss-code"',
}

VARYING = ("seconds", "head", "device")
"""Parts of the names of columns that depend on the machine."""


def install(folder):
    """Write the package as pip would install it, the recipes, and the experiments' files."""
    (listed := folder / "site" / "lab-1.dist-info").mkdir(parents=True)
    (folder / "site" / "lab.py").write_text(PACKAGE)
    (listed / "METADATA").write_text("Metadata-Version: 2.1\nName: lab\nVersion: 1\n")
    (listed / "entry_points.txt").write_text("[bflnode.methods]\nneighbours = lab:Neighbours\nhalves = lab:Halves\n")
    (folder / "by_hand.py").write_text(BY_HAND)
    for name, code in {"classifier": CLASSIFIER, "loss": CLASSIFIER + OWN_LOSS}.items():
        (folder / f"{name}-code").mkdir()
        (folder / f"{name}-code" / "recipe.py").write_text(code)
    for name, settings in EXPERIMENTS.items():
        (folder / f"{name}.toml").write_text(f'name = "{name}"\n{settings}{COMMON}')
    refused = COMMON.replace('optimiser = "sgd"', 'optimiser = "adam"')
    (folder / "refused.toml").write_text(f'name = "refused"{refused}')


def python(folder, *arguments, **variables):
    """Run Python where it finds the package."""
    paths = os.pathsep.join(filter(None, [str(folder / "site"), os.environ.get("PYTHONPATH")]))
    environment = os.environ | {"PYTHONPATH": paths, "PYTHONDONTWRITEBYTECODE": "1", **variables}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def experiment(folder, *arguments, **variables):
    return python(folder, "-m", "bflnode.node.cli", "experiment", *arguments, **variables)


def number(text):
    try:
        return float(text)
    except ValueError:
        return text


def results(output):
    """An experiment's tables, and its accuracies as Python reads them."""
    found = {"post_accuracy": [column(run.journal(), "post_accuracy").tolist() for run in read_runs(output)]}
    for name in ("clients", "rounds"):
        rows = csv.DictReader((output / f"{name}.csv").read_text().splitlines())
        found[name] = [
            {key: number(cell) for key, cell in row.items() if not any(part in key for part in VARYING)} for row in rows
        ]
    return json.loads(json.dumps(found), parse_constant=str)


def main(folder):
    install(folder)
    notes = {name: {"LAB_NOTES": str(folder / f"{name}.notes")} for name in (*EXPERIMENTS, "by_hand")}
    refused = experiment(folder, "run", "refused.toml", "-o", "refused")
    stopped = experiment(folder, "run", "builtin.toml", "-o", "builtin", LAB_FAILS="1", **notes["builtin"])
    shutil.copytree(folder / "builtin", folder / "stopped")
    for finished in (
        experiment(folder, "resume", "builtin", "--jobs", "2", **notes["builtin"]),
        *(experiment(folder, "run", f"{name}.toml", "-o", name, **notes[name]) for name in ("classifier", "loss")),
        python(folder, "by_hand.py", **notes["by_hand"]),
    ):
        assert finished.returncode == 0, finished.stderr
    findings = {
        "errors": {
            "refused": [refused.returncode, "neighbours needs the optimiser sgd" in refused.stderr],
            "stopped": [stopped.returncode, "the laboratory has closed" in stopped.stderr],
        },
        "results": {name: results(folder / name) for name in EXPERIMENTS},
        "notes": {name: dict(map(json.loads, (folder / f"{name}.notes").read_text().splitlines())) for name in notes},
    }
    print(json.dumps(findings))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
