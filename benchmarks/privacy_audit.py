"""An empirical audit of differential privacy, from two neighbouring CSV files to the published count and models.

    python -m benchmarks.privacy_audit [--unit] [--fault quartered-noise]

The files differ in one patient, the canary. Each is read and stored as a node does it. A trial then registers for a
task through the gate, runs the worker's training job for two rounds, and releases the models.

The attacker knows both files and even the split key, which is one that trains on the canary. It also chooses each
round's global model, so that the canary's gradient reaches the clipping norm. Its three membership tests are fixed
before the trials. mu-Gaussian differential privacy implies Phi^-1(TPR) - Phi^-1(FPR) <= mu for every test, so
Clopper-Pearson bounds on both rates give a lower confidence bound on mu. An audit can refute a guarantee, not prove it.

The files have 60 and 61 synthetic patients, and the task has epsilon 2. The bounds have 95 % confidence for the three
tests together. `--fault` plants a fault that the audit should find, for which 300 trials are enough.

`benchmarks.privacy_audit_sums` audits tasks on sums, and tests/test_privacy_audit.py runs a small version of both.
"""

import json
import random
import secrets
import shutil
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from hashlib import sha256
from math import sqrt
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import click
import numpy as np
from numpy.typing import NDArray
from scipy.special import betaincinv, ndtri

from bflnode.fl.data.samples import EXPLICIT_SPLIT, LabelledData, Shard, load_shard
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.dp.accounting import DELTA, cost_at, delta_of, epsilon_at
from bflnode.fl.dp.clipping import clipped_sum
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, write_seed
from bflnode.node.membership.founding.network_file import NetworkFile, founding_task
from bflnode.node.owner.enrolment import register
from bflnode.node.privacy.context import NO_TASK, GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval
from bflnode.node.privacy.policy import Policy
from bflnode.node.workers.handlers import run_job
from bflnode.node.workers.jobs import Noise, TrainJob

PATIENTS = 60
"""In the smaller file."""

VISITS = 5
"""Rows per patient with `--unit`."""

COLUMNS = ("u", "v", "w", "x")
CLASSES = ("healthy", "ill", "critical")
SCHEMA = {
    "target": "state",
    "classes": {name: [name] for name in CLASSES},
    "columns": {name: {"low": 0, "high": 100, "centre": 50, "scale": 10} for name in COLUMNS},
}
MODEL = architecture(f"linear/1x1x{len(COLUMNS)}/{len(CLASSES)}")

ROUNDS = (1, 2)
"""In each, the global model predicts the class of that number. The canary has class 0."""

ERROR_RATE = 0.05
"""Largest probability that the audit accuses a correct pipeline, over all of its tests (Bonferroni)."""

MAX_KEYS = 50
"""Split keys that are tried; each trains on the canary with probability 0.8."""


class Fault(StrEnum):
    """Defects that can be planted, to show that the audit finds them."""

    NONE = "none"
    RELEASED = "version-0.2"
    """The pipeline of version 0.2.0: seeded split, exact count, its own noise and delta, and no gate."""
    SEEDED_SPLIT = "seeded-split"
    QUARTERED_NOISE = "quartered-noise"
    REUSED_NOISE = "reused-noise"
    IGNORED_UNITS = "ignored-units"
    """Rows are split and clipped separately; a defect only with `--unit`."""


@dataclass(frozen=True, slots=True)
class Audit:
    """The promise, and the lower confidence bound on mu from each membership test.

    An audit of sums also measures, in standard deviations of the promised noise, the distance between the two files'
    sums (`canary_mu`) and the noise that they got (`noise_size`).
    """

    delta: float
    promised_mu: float
    lower_bounds: dict[str, float]
    canary_mu: float | None = None
    noise_size: float | None = None

    @property
    def violations(self) -> list[str]:
        """The tests that refute the promise."""
        return [name for name, bound in self.lower_bounds.items() if bound > self.promised_mu]


@dataclass(frozen=True, slots=True)
class Observation:
    """A count, and the gradient sums (rounds, parameters) that follow from the count and the models."""

    count: int
    sums: NDArray[np.float64]

    def views(self) -> dict[str, NDArray[np.float64]]:
        """The input of each membership test. Noise that is used twice cancels in the difference of rounds."""
        count = np.array([float(self.count)])
        return {"count": count, "models": self.sums.ravel(), "difference": self.sums[0] - self.sums[1]}


def audit(fault: Fault, *, epsilon: float, trials: int, seed: int, has_units: bool = False) -> Audit:
    """Run so many trials on each file. The seed replaces the operating system's randomness."""
    with TemporaryDirectory() as name, without_syncing(), patch("secrets.token_bytes", random.Random(seed).randbytes):
        folder = Path(name)
        settings = {"name": "audit", "founders": ["site"], "schema": SCHEMA, "epsilon": epsilon, "rounds": len(ROUNDS)}
        first = founding_task(NetworkFile.model_validate(settings | {"solver": "gradient"}), folder).body
        task = TaskView(NO_TASK, first.specification, replace(first.terms, has_fixed_delta=True))
        shards = [read(path, fault, has_units=has_units) for path in write_neighbours(folder, has_units=has_units)]
        homes, stored = store_neighbours(folder, shards)
        observed = [[trial(home, task, fault, epsilon) for _ in range(trials)] for home in homes]
    delta = delta_of(len(stored[0])) if fault is Fault.RELEASED else DELTA
    return Audit(delta, sqrt(cost_at(epsilon, delta)), attack([noiseless(data) for data in stored], observed))


def without_syncing() -> AbstractContextManager[object]:
    """Skip `fsync`, which takes most of a trial's time and changes no output."""
    return patch("os.fsync", lambda _descriptor: None)


def write_neighbours(folder: Path, *, has_units: bool, canary_copies: int = 1) -> list[Path]:
    """Write the table without the canary, and the table with so many copies of its rows."""
    generator, visits, rows = np.random.default_rng(0), VISITS if has_units else 1, []
    for patient in range(PATIENTS + 1):
        for _ in range(visits):
            values = generator.normal(*((50, 10) if patient else (75, 1)), len(COLUMNS))
            rows.append(",".join([f"P{patient}", *(f"{value:.1f}" for value in values), CLASSES[patient % 3]]))
    paths = [folder / "without.csv", folder / "with.csv"]
    for path, lines in zip(paths, (rows[visits:], rows[:visits] * canary_copies + rows[visits:]), strict=True):
        path.write_text("\n".join([",".join(["patient", *COLUMNS, "state"]), *lines, ""]))
    return paths


def read(path: Path, fault: Fault, *, has_units: bool) -> Shard:
    """Read a table. Marking the reader's seeded split as explicit keeps the store from replacing it."""
    unit = "patient" if has_units and fault not in (Fault.RELEASED, Fault.IGNORED_UNITS) else "none"
    shard = load("table", path, LoadOptions(table=TableOptions(schema=Schema.from_document(SCHEMA), unit=unit)))
    return replace(shard, split=EXPLICIT_SPLIT) if fault in (Fault.RELEASED, Fault.SEEDED_SPLIT) else shard


def store_neighbours(folder: Path, shards: Sequence[Shard]) -> tuple[list[Path], list[LabelledData]]:
    """Two homes with the same split key, under which their training data differ in size; and that data."""
    for attempt in range(MAX_KEYS):
        key, homes, stored = secrets.token_bytes(32), [folder / f"home-{attempt}-{side}" for side in (0, 1)], []
        for home, shard in zip(map(Home, homes), shards, strict=True):
            home.data_key_file.parent.mkdir(parents=True)
            home.shard.parent.mkdir(mode=0o700)
            write_seed(home.data_key_file, key)
            stored.append(DatasetStore(home).save(FIRST, shard, Policy()).shard.train)
        if len(stored[0]) != len(stored[1]):
            return homes, stored
    raise AssertionError("no split key trains on the canary")


def trial(home: Path, task: TaskView, fault: Fault, epsilon: float) -> Observation:
    """Take part in the task with a fresh copy of a home, and read what it publishes."""
    with TemporaryDirectory() as name:
        folder = Path(shutil.copytree(home, Path(name) / "home"))
        gate, context = Gate(DatasetStore(Home(folder))), GateContext(tasks=(task,), limit=epsilon)
        if fault is Fault.RELEASED:
            path = gate.store.path(FIRST)
            count = len(load_shard(path).train)
            size = sqrt(task.specification.epochs * len(ROUNDS) / cost_at(epsilon, delta_of(count)))
            noises = [Noise(size, secrets.token_bytes(32)) for _ in ROUNDS]
            models = [train(path, number, noise) for number, noise in zip(ROUNDS, noises, strict=True)]
        else:
            count = register(gate, context, task, FIRST, Approval.MANUAL).samples
            reused = patch("bflnode.fl.dp.dp_sgd._secret_of", return_value=secrets.token_bytes(32))
            with reused if fault is Fault.REUSED_NOISE else nullcontext():
                models = [release_model(gate, context, task, number, fault) for number in ROUNDS]
    steps = [vector(global_model(number)) - vector(model) for number, model in zip(ROUNDS, models, strict=True)]
    return Observation(count, count * np.stack(steps))


def release_model(gate: Gate, context: GateContext, task: TaskView, number: int, fault: Fault) -> bytes:
    """Plan, train and release the model of a round."""
    plan = gate.plan_model(context, task, number)
    assert plan.noise is not None, "the task is private"
    noise = replace(plan.noise, size=plan.noise.size / 4) if fault is Fault.QUARTERED_NOISE else plan.noise
    model = train(plan.path, number, noise)
    gate.release(context, task, replace(plan.entry, blob=sha256(model).hexdigest()))
    return model


def train(shard: Path, number: int, noise: Noise) -> bytes:
    """Run the worker's job: one step with learning rate 1."""
    base, output = shard.with_name("base.safetensors"), shard.with_name("trained.safetensors")
    base.write_bytes(global_model(number))
    job = TrainJob(MODEL.id, str(base), str(shard), str(output), epochs=1, learning_rate=1.0, noise=noise)
    run_job(job, lambda *_: None, threads=1)
    return output.read_bytes()


def global_model(number: int) -> bytes:
    """A model that confidently predicts the class of this number for every patient."""
    tensors = {spec.name: np.zeros(spec.shape, dtype=np.float32) for spec in MODEL.table.tensors}
    tensors["decision.bias"][number] = 10
    return serialize(tensors)


def vector(model: bytes) -> NDArray[np.float64]:
    return np.concatenate([tensor.ravel() for tensor in parse(model, MODEL.table).values()], dtype=np.float64)


def noiseless(data: LabelledData) -> Observation:
    """The observation that the attacker expects from this training data."""
    sums = [clipped_sum(MODEL.load(global_model(number)), data)[0] for number in ROUNDS]
    vectors = [np.concatenate([one[spec.name].ravel() for spec in MODEL.table.tensors]) for one in sums]
    return Observation(unit_count(data), np.stack(vectors))


def attack(expected: Sequence[Observation], observed: Sequence[Sequence[Observation]]) -> dict[str, float]:
    """The lower bounds on mu, if all trials have the same expectations."""
    return lower_bounds([[guesses(expected, one) for one in side] for side in observed])


def guesses(expected: Sequence[Observation], seen: Observation) -> dict[str, bool]:
    """Whether each test finds the canary's file nearer, which is the likelihood-ratio test under Gaussian noise."""
    absent, present = (one.views() for one in expected)
    return {
        name: bool((view - (absent[name] + present[name]) / 2) @ (present[name] - absent[name]) > 0)
        for name, view in seen.views().items()
    }


def lower_bounds(sides: Sequence[Sequence[dict[str, bool]]]) -> dict[str, float]:
    """Each test's bound on mu, from its guesses in equally many trials without the canary and with it."""
    names, bounds = sides[0][0], {}
    for name in names:
        false_positives, true_positives = (sum(one[name] for one in side) for side in sides)
        bounds[name] = mu_lower_bound(true_positives, false_positives, len(sides[0]), ERROR_RATE / len(names))
    return bounds


def mu_lower_bound(true_positives: int, false_positives: int, trials: int, error_rate: float) -> float:
    """A bound that exceeds the true mu with probability at most `error_rate`, from so many trials on each file."""
    correct = np.array([true_positives, trials - false_positives])
    if not correct.all():
        return 0.0
    return max(0.0, float(ndtri(betaincinv(correct, trials - correct + 1, error_rate / 2)).sum()))


def print_audit(found: Audit, *, as_json: bool) -> None:
    """Print the bounds, and exit with 1 if they refute the promise."""
    if as_json:
        click.echo(json.dumps({**asdict(found), "violations": found.violations}))
    else:
        epsilon = epsilon_at(found.promised_mu**2, found.delta)
        click.echo(f"promised: mu {found.promised_mu:.2f} (epsilon {epsilon:.3g} at delta {found.delta:.2g})")
        if found.canary_mu is not None:
            click.echo(f"in promised deviations: the canary moves {found.canary_mu:.2f}, noise {found.noise_size:.2f}")
        for name, bound in found.lower_bounds.items():
            verdict = "VIOLATION" if name in found.violations else "within the promise"
            click.echo(f"{name}: mu >= {bound:.2f} (epsilon {epsilon_at(bound**2, found.delta):.2f}): {verdict}")
    raise SystemExit(1 if found.violations else 0)


@click.command()
@click.option("--fault", type=click.Choice([fault.value for fault in Fault]), default="none", help="Defect to plant.")
@click.option("--unit", "has_units", is_flag=True, help="Five rows per patient, with the patient as the privacy unit.")
@click.option("--epsilon", type=click.FloatRange(0.1, 20), default=2.0, show_default=True, help="Epsilon of the task.")
@click.option("--trials", type=click.IntRange(1), default=1000, show_default=True, help="Trials on each file.")
@click.option("--seed", default=0, show_default=True, help="Random seed for the split key and the noise.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def main(*, fault: str, has_units: bool, epsilon: float, trials: int, seed: int, as_json: bool) -> None:
    """Audit the privacy guarantee; exit with 1 if it is refuted.

    Example: python -m benchmarks.privacy_audit --fault reused-noise --trials 200
    """
    print_audit(audit(Fault(fault), epsilon=epsilon, trials=trials, seed=seed, has_units=has_units), as_json=as_json)


if __name__ == "__main__":
    main()
