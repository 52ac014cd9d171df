"""A rule file written against 0.11.0: `python released_program_12.py FOLDER` prints its findings as JSON.

Its classes override every documented hook of `Method`, `Mechanism`, `Wang` and `Attack`, and keep state between rounds.
The hooks note what they were given. `whole/` is the experiment without an interruption. In `stopped-NAME/`, Ctrl-C has
ended it in round 3 of the method NAME. Never adapt this file to a later version.
"""

import csv
import json
import os
import subprocess
import sys
from pathlib import Path

RULES = '''
import json
import os
from dataclasses import replace

import numpy as np

from bflnode.methods import (
    Attack, Bfln, Mechanism, MethodError, Update, Wang, by_cluster, get_tensors, learn, merged,
)


def note(rule, hook, place, **facts):
    if path := os.environ.get("LAB_NOTES"):
        with open(path, "a") as notes:
            notes.write(json.dumps([f"{rule.name} {hook} {place}", facts]) + "\\n")


def norm(vector):
    return float(np.linalg.norm(vector))


def clients(updates):
    return [update.client for update in updates]


def note_round(rule, hook, gathered, result=None, **facts):
    if hook in ("pay", "contributions") and (gathered.round, rule.name) == (3, os.environ.get("LAB_STOPS")):
        raise KeyboardInterrupt
    note(
        rule, hook, gathered.round, sent=clients(gathered.sent), rejected=clients(gathered.rejected),
        seed=str(gathered.seed), clients=gathered.clients, aggregator=int(gathered.aggregator),
        next_clients=list(gathered.next_clients), attackers=sorted(gathered.attackers),
        labels=None if result is None else list(result.labels), **facts,
    )


class Council(Mechanism):
    """Trusts the clients whose updates have lowered the validation loss."""

    name = "council"
    memory: float = 0.5

    def check_training(self, config):
        if config.optimiser != "sgd":
            raise MethodError("council needs the optimiser sgd")

    def start(self, architecture, initial, seed):
        return {name: tensor * np.float32(0.9) for name, tensor in initial.items()}

    def train(self, local):
        model = local.classifier(local.received, local.kept)
        losses = learn(model, local.shard.train, replace(local.config, epochs=local.config.epochs + 1))
        trained = get_tensors(model)
        note(self, "train", f"{local.round} {local.client}", kept=sorted(local.kept), losses=list(losses))
        kept = {name: trained[name] for name in sorted(trained)[:1]}
        return Update(sent=trained, kept=kept, model=model, loss=losses[-1])

    def personal_model(self, local):
        return local.classifier(merged(local.received, local.kept))

    def general_model(self, local):
        return local.classifier()

    def screen(self, gathered):
        updates = [
            {
                "samples": one.samples, "histogram": list(one.histogram), "delta": [len(one.delta), norm(one.delta)],
                "loss": gathered.loss(one.tensors), "own_loss": gathered.loss(one.received, one.client),
                "accuracy": gathered.accuracy(one.tensors), "own_accuracy": gathered.accuracy(one.tensors, one.client),
                "rows": len(gathered.data(one.client).labels),
            }
            for one in gathered.sent
        ]
        validation, model = gathered.data(), gathered.classifier(gathered.sent[0].received)
        note_round(
            self, "screen", gathered, updates=updates, validation=list(validation.inputs.shape),
            learning_rate=gathered.training.learning_rate, tensors=sorted(get_tensors(model)),
        )
        worst = max(gathered.sent, key=lambda one: gathered.loss(one.tensors, one.client))
        return [one.client for one in gathered.sent if one is not worst]

    def cluster(self, gathered):
        note_round(self, "cluster", gathered)
        return [one.client % 2 for one in gathered.sent]

    def aggregate(self, gathered):
        result = super().aggregate(gathered)
        velocities, models = gathered.state.setdefault("velocities", {}), {}
        for label in dict.fromkeys(result.labels):
            members = [one for one, own in zip(gathered.sent, result.labels) if own == label]
            mean = np.average([one.delta for one in members], axis=0, weights=[one.samples for one in members])
            parity = members[0].client % 2
            velocities[parity] = self.memory * velocities.get(parity, 0) + mean
            models[label] = members[0].with_delta(velocities[parity])
        note_round(self, "aggregate", gathered, result, velocities=[norm(one) for one in velocities.values()])
        return by_cluster(result.labels, models)

    def pay(self, gathered, result):
        trust = gathered.state.setdefault("trust", np.full(gathered.clients, 0.5))
        for one in gathered.sent:
            trust[one.client] += gathered.loss(one.with_delta(one.delta / 10)) < gathered.loss(one.received)
        note_round(self, "pay", gathered, result, trust=trust.tolist())
        return dict(enumerate(trust.tolist()))

    def fee(self, gathered, result):
        note_round(self, "fee", gathered, result)
        return 0.02 * len(gathered.state.get("elected", [])) + 0.01

    def elect(self, gathered, result):
        trust, elected = gathered.state["trust"], gathered.state.setdefault("elected", [])
        elected.append(int(np.random.default_rng(gathered.seed).choice(gathered.clients, p=trust / trust.sum())))
        note_round(self, "elect", gathered, result, elected=elected)
        return elected[-1]

    def select(self, gathered, result):
        note_round(self, "select", gathered, result)
        return sorted({*gathered.next_clients, gathered.state["elected"][-1]})


class Queue(Bfln):
    """BFLN with a bonus for the aggregator. Its packing queue is the base's state."""

    name = "queue"

    def work(self, local):
        return super().work(replace(local, config=replace(local.config, learning_rate=0.3 / local.round)))

    def pay(self, gathered, result):
        weights = dict(super().pay(gathered, result))
        note_round(self, "pay", gathered, result, weights=list(weights.values()))
        return weights | {gathered.aggregator: weights.get(gathered.aggregator, 0) + 1}


class Strict(Wang):
    """Wang et al., where the longest update is false too. Its points are the base's state."""

    name = "strict"

    def false_updates(self, gathered):
        false = sorted({*super().false_updates(gathered), max(gathered.sent, key=lambda one: norm(one.delta)).client})
        note_round(self, "false_updates", gathered, false=false)
        return false

    def contributions(self, gathered):
        values = super().contributions(gathered)
        note_round(self, "contributions", gathered, values=list(values.values()))
        return {client: value + 0.01 for client, value in values.items()}

    def reputation(self, gathered):
        scores = super().reputation(gathered)
        note_round(self, "reputation", gathered, scores=scores.tolist())
        return scores + 1


class Blend(Attack):
    """Trains on half of its data, and subtracts the honest clients' mean update."""

    name = "blend"

    def poisoned(self, shard):
        return replace(shard, train=shard.train.take(np.arange(0, len(shard.train), 2)))

    def send(self, seen):
        mean = np.mean([one.delta for one in seen.honest], axis=0)
        noise = np.random.default_rng(seen.seed).normal(0, mean.std() / 10, len(mean))
        note(
            self, "send", f"{seen.round} {seen.own.client} {clients(seen.honest)} {seen.own.samples}",
            attackers=clients(seen.attackers), seed=str(seen.seed), strength=self.strength,
        )
        return seen.own.with_delta(seen.own.delta - self.strength * mean + noise)
'''

EXPERIMENT = """
name = "rules"
rules = "rules.py"
rounds = 5
clients = 6
sample = 5
architecture = "linear"
data.samples = 600
training = { optimiser = "sgd", learning_rate = 0.2, batch_size = 16, epochs = 1, device = "cpu" }
attack = { name = "blend", share = 0.2, strength = 1.5 }
methods = [
    { name = "council", memory = 0.3 },
    { name = "queue", clusters = 2 },
    { name = "strict", evaluations = 32, validation_samples = 40, threshold = -4.0 },
]
"""

METHODS = ("council", "queue", "strict")

VARYING = ("seconds", "head", "device")
"""Parts of the names of columns that depend on the machine."""


def experiment(folder, *arguments, **variables):
    command = [sys.executable, "-m", "bflnode.node.cli", "experiment", *arguments]
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": "1", **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def number(text):
    try:
        return float(text)
    except ValueError:
        return text


def results(output):
    """All tables of each run."""
    found = {}
    for table in sorted(output.glob("runs/*/*.csv")):
        found[f"{table.parent.name} {table.stem}"] = [
            {key: number(cell) for key, cell in row.items() if not any(part in key for part in VARYING)}
            for row in csv.DictReader(table.read_text().splitlines())
        ]
    return json.loads(json.dumps(found), parse_constant=str)


def run_whole(folder):
    """The tables and the hooks' notes of the experiment in a folder, without an interruption."""
    notes = folder / "whole.notes"
    finished = experiment(folder, "run", "rules.toml", "-o", "whole", LAB_NOTES=str(notes))
    assert finished.returncode == 0, finished.stderr
    return {"results": results(folder / "whole"), "notes": dict(map(json.loads, notes.read_text().splitlines()))}


def install(folder):
    (folder / "rules.py").write_text(RULES)
    (folder / "rules.toml").write_text(EXPERIMENT)


def main(folder):
    install(folder)
    findings = run_whole(folder)
    for name in METHODS:
        stopped = experiment(folder, "run", "rules.toml", "-o", f"stopped-{name}", LAB_STOPS=name)
        assert stopped.returncode == 130, stopped.stderr
    print(json.dumps(findings))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
