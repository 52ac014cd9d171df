"""The empirical privacy audit of tasks on sums, from two neighbouring CSV files to the masked bytes that leave a site.

    python -m benchmarks.privacy_audit_sums newton|gam|describe|evaluate|views|heads [--fault quartered-noise]

The files, the membership tests and the bounds are those of `benchmarks.privacy_audit`. Each patient has five rows. A
trial registers through the gate, runs the worker's job, and masks and releases each round's vector. The attacker is all
other sites of the cohort, so it removes the masks. It also chooses the solver states and the evaluated model.

`views` registers the table once under a data dictionary, and runs two Newton tasks with different targets and columns.
The tests then use both tasks' releases together, and the promise is that of the site's one budget.

`gam` runs seven rounds: the counts, the curves, the pairs and the calibration. Its solver states come from made-up
patients, whose outcome follows their values in the direction that gives the canary the largest residual.

`gam --nodes` audits four node processes on this machine instead, two of which import the file with the canary. It has
50 rows there. The task has no masks, so every member receives each site's vectors; a trial is one site's vectors in one
task. The solver states are the validators', and the attacker computes both files' sums for each. The noise is the
nodes' own, so a seed does not repeat the result.

`heads` runs the three rounds of class means. Its files hold embeddings, and the canary's are ten times too long.
"""

import random
import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from itertools import zip_longest
from math import sqrt
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import click
import numpy as np

from benchmarks.privacy_audit import (
    CLASSES,
    COLUMNS,
    MAX_KEYS,
    PATIENTS,
    SCHEMA,
    VISITS,
    Audit,
    Observation,
    attack,
    guesses,
    lower_bounds,
    print_audit,
    without_syncing,
    write_neighbours,
)
from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import NO_BLOB, terms_in_force
from bflnode.consensus.chain.transaction import Slot
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import AccountId, BlobId, ChainId, Hash
from bflnode.consensus.rounds.duties import CohortMember, MaskUpdate, ReleaseUpdate
from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.samples import LabelledData, Shard, load_shard, save_shard
from bflnode.fl.data.splitting import unit_count
from bflnode.fl.dp.accounting import DELTA, cost_at, epsilon_at
from bflnode.fl.encoders import resolve_encoder
from bflnode.fl.engines import engine_for
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions
from bflnode.fl.sums.class_means.sums import EMBEDDING_NORM
from bflnode.fl.sums.engine import RoundStart, Statistic
from bflnode.fl.sums.gam.budget import METHOD, MIN_ROUNDS
from bflnode.fl.sums.newton.design import linear_model
from bflnode.fl.sums.noise import noisy_words
from bflnode.fl.sums.ring import Total, Vector, encode, total
from bflnode.fl.sums.site_vector import parse_statistic
from bflnode.fl.sums.task import SumTask
from bflnode.fl.tables.loading import TableOptions
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.schemas.schema_text import schema_text
from bflnode.fl.tensors.weights import serialize
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.config.home import Home, read_seed, write_seed
from bflnode.node.membership.founding.network_file import NetworkFile, founding_task
from bflnode.node.owner.enrolment import register
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.ledger import Approval
from bflnode.node.privacy.outputs.masking import MaskingClient
from bflnode.node.privacy.outputs.masks import masked, public_key, view_of
from bflnode.node.privacy.policy import Policy
from bflnode.node.queries.reader import open_reader
from bflnode.node.studies.testnet import Testnet, start_testnet
from bflnode.node.workers.aggregation.sum_planning import sum_task
from bflnode.node.workers.jobs import StatisticJob, SumRound
from bflnode.node.workers.sum_jobs import round_start, run_statistic
from bflnode.storage.blob_store import BlobStore

CHAIN = ChainId(bytes(32))
SITE, *COLLUDERS = (AccountId(bytes([number]) * 32) for number in (1, 2, 3))
"""The colluders use their account ids as secret keys."""

NUMBERS = SCHEMA["columns"]
BINARY = {**SCHEMA, "classes": {"well": ["ill", "critical"], "healthy": ["healthy"]}}
DICTIONARY = {"columns": {**NUMBERS, "state": {"levels": list(SCHEMA["classes"])}}}
VIEWS = (
    {**BINARY, "columns": {name: NUMBERS[name] for name in COLUMNS[:2]}},
    {"target": COLUMNS[0], "numeric_target": NUMBERS[COLUMNS[0]], "columns": {n: NUMBERS[n] for n in COLUMNS[2:]}},
)

ENCODER = "resnet18"
"""Only its name and dimension are used, so it need not be installed."""

SUBJECTS: dict[str, tuple[dict[str, Any] | None, Sequence[dict[str, Any]]]] = {
    "newton": (BINARY, [{"schema": BINARY, "solver": "newton", "rounds": 2}]),
    "gam": (BINARY, [{"schema": BINARY, "architecture": "gam", "rounds": MIN_ROUNDS}]),
    "describe": (BINARY, [{"schema": BINARY, "analysis": "describe"}]),
    "evaluate": (BINARY, [{"schema": BINARY, "evaluate": "model.safetensors"}]),
    "views": (DICTIONARY, [{"schema": view, "solver": "newton", "rounds": 1} for view in VIEWS]),
    "heads": (None, [{"encoder": ENCODER, "classes": CLASSES, "solver": "class-means"}]),
}
"""The schema with which the site reads its file (None for embeddings), and the settings of the tasks."""

NODES, CANARY_COPIES = 4, 10
"""With `--nodes`, every second node has the canary. Its 50 rows exceed the 16 that gam's calibration may count."""

NODE_TASK: dict[str, Any] = {"schema": BINARY, "rounds": MIN_ROUNDS, "reward": 0.001, "wait_for_all": True}


class Fault(StrEnum):
    """Defects that can be planted, to show that the audit finds them."""

    NONE = "none"
    QUARTERED_NOISE = "quartered-noise"
    REUSED_NOISE = "reused-noise"
    """A defect only if there are two releases."""
    IGNORED_UNITS = "ignored-units"
    """The worker's job bounds each row instead of each patient."""
    UNCLIPPED = "unclipped"
    """Class sums rely on the encoder for the length of an embedding; a defect only for `heads`."""


@dataclass(frozen=True, slots=True)
class Task:
    """A task as the gate sees it, and its rounds as the worker does."""

    view: TaskView
    rounds: tuple[SumRound, ...]


def audit(subject: str, fault: Fault, *, epsilon: float, trials: int, seed: int) -> Audit:
    """Run so many trials on each file. The seed replaces the operating system's randomness."""
    with TemporaryDirectory() as name, without_syncing(), ExitStack() as patches:
        patches.enter_context(patch("secrets.token_bytes", random.Random(seed).randbytes))
        plant(fault, patches)
        folder, (schema, settings) = Path(name), SUBJECTS[subject]
        tasks = [build_task(folder, number, {**one, "epsilon": epsilon}) for number, one in enumerate(settings, 1)]
        homes, expected = store_neighbours(folder, None if schema is None else Schema.from_document(schema), tasks)
        observed = [[trial(home, tasks)[0] for _ in range(trials)] for home in homes]
    distance = float(np.linalg.norm(expected[1].sums - expected[0].sums))
    noise = np.array([[one.sums - exact.sums for one in side] for exact, side in zip(expected, observed, strict=True)])
    promised, size = sqrt(len(tasks) * cost_at(epsilon, DELTA)), sqrt(np.square(noise[noise != 0]).mean())
    return Audit(DELTA, promised, attack(expected, observed), distance, size)


def plant(fault: Fault, patches: ExitStack) -> None:
    """Break the node's code until the stack is closed."""

    def broken_noise(statistic: Statistic, variance: float, secret: bytes) -> Any:
        is_quartered = fault is Fault.QUARTERED_NOISE
        return noisy_words(statistic, variance / 16, secret) if is_quartered else noisy_words(statistic, variance, b"")

    def without_units(path: Path, **options: Any) -> Any:
        shard = load_shard(path, **options)
        return replace(shard, train=replace(shard.train, units=None), test=replace(shard.test, units=None))

    def unclipped(data: LabelledData, centre: Vector) -> Vector:
        centred = data.inputs.reshape(len(data), -1) / EMBEDDING_NORM - centre
        return np.eye(data.classes)[data.labels].T @ centred / VISITS

    if fault is Fault.UNCLIPPED:
        patches.enter_context(patch("bflnode.fl.sums.class_means.engine.class_sums", unclipped))
    elif fault is Fault.IGNORED_UNITS:
        patches.enter_context(patch("bflnode.node.workers.sum_jobs.load_shard", without_units))
    elif fault is not Fault.NONE:
        patches.enter_context(patch("bflnode.node.privacy.outputs.masking.noisy_words", broken_noise))


def build_task(folder: Path, number: int, settings: dict[str, Any]) -> Task:
    """A masked task from the settings of a task file. The attacker has chosen its model and its solver states."""
    model = linear_model(np.zeros(1), np.full((1, len(COLUMNS)), -0.6), 2)  # is confidently wrong about the canary
    (folder / "model.safetensors").write_bytes(serialize(model))
    network = NetworkFile.model_validate(
        {"name": "audit", "founders": ["a", "b", "c"], "secure_aggregation": True, **settings}
    )
    rules = rules_of(LATEST_EDITION)
    draft = founding_task(network, folder, participants=3)
    specification, terms = draft.body.specification, terms_in_force(draft.body.terms, rules)
    assert terms is not None, "a task on sums has terms"
    files = {manifest_of([content]).id: content for content in draft.files}
    base = folder / f"base-{number}.safetensors"
    base.write_bytes(files[specification.initial_model])
    rounds = tuple(chosen_rounds(sum_task(specification, terms, files.__getitem__), base))
    return Task(TaskView(Hash(bytes([number]) * 32), specification, terms), rounds)


def chosen_rounds(task: SumTask, base: Path) -> Iterator[SumRound]:
    """The rounds of a task in which the attacker makes each sum 0, or for `gam` that of made-up patients."""
    engine, current = engine_for(task), SumRound(task, 1, str(base))
    yield current
    for number in range(2, task.rounds + 1):
        state = base.with_suffix(f".{number}.state")
        start = round_start(current)
        sums = engine.statistic(start, made_up_patients()).values if task.method == METHOD else np.zeros(engine.length)
        state.write_bytes(engine.advance(start, Total(sums, 3, 1.0)).state)
        yield (current := SumRound(task, number, str(base), str(state)))


def made_up_patients() -> Shard:
    """Encoded rows on which a model learns to be confidently wrong about the canary, whose values are all high."""
    generator, names = np.random.default_rng(0), tuple(BINARY["classes"])
    inputs = generator.normal(size=(2000, 1, 1, len(COLUMNS))).astype(np.float32)
    labels = (inputs.sum(axis=(1, 2, 3)) + generator.logistic(size=len(inputs)) < 0).astype(np.int64)
    rows = LabelledData(inputs, labels, names)
    return Shard(rows, rows)


def read_neighbours(folder: Path, schema: Schema, canary_copies: int = 1) -> list[Shard]:
    """Write and read the file without the canary, and the file with it."""
    options = LoadOptions(table=TableOptions(schema=schema, unit="patient"))
    paths = write_neighbours(folder, has_units=True, canary_copies=canary_copies)
    return [load("table", path, options) for path in paths]


def embedded_neighbours(folder: Path) -> list[Shard]:
    """Write and read a file of embeddings without the canary, and one with it."""
    encoder, patients = resolve_encoder(ENCODER), np.repeat(np.arange(PATIENTS + 1), VISITS)
    inputs = np.random.default_rng(0).normal(size=(len(patients), 1, 1, encoder.dimension)).astype(np.float32)
    inputs[:VISITS] += 10
    inputs *= EMBEDDING_NORM / np.linalg.norm(inputs, axis=-1, keepdims=True)
    inputs[:VISITS] *= 10
    rows, shards = LabelledData(inputs, patients % len(CLASSES), CLASSES, units=patients.astype(np.uint64) + 1), []
    for name, first in (("without.npz", VISITS), ("with.npz", 0)):
        parts = (rows.take(np.arange(*span)) for span in ((first, len(rows) - VISITS), (len(rows) - VISITS, len(rows))))
        save_shard(folder / name, Shard(*parts, preprocessing=Preprocessing(encoder=encoder), unit="patient"))
        shards.append(load_shard(folder / name))
    return shards


def stored(root: Path, shard: Shard, key: bytes, tasks: Sequence[Task]) -> Path:
    """A new home with this data and split key, which has received the tasks' schemas or manifests."""
    home = Home(root)
    home.data_key_file.parent.mkdir(parents=True)
    home.shard.parent.mkdir(mode=0o700)
    write_seed(home.data_key_file, key)
    DatasetStore(home).save(FIRST, shard, Policy())
    for task in tasks:
        BlobStore(home.blobs).put(task.rounds[0].task.schema or task.rounds[0].task.manifest)
    return root


def store_neighbours(
    folder: Path, schema: Schema | None, tasks: Sequence[Task]
) -> tuple[list[Path], list[Observation]]:
    """Two homes with one split key, under which the tasks use the canary; and their observations without noise."""
    shards = embedded_neighbours(folder) if schema is None else read_neighbours(folder, schema)
    for attempt in range(MAX_KEYS):
        key = secrets.token_bytes(32)
        homes = [stored(folder / f"home-{attempt}-{side}", shard, key, tasks) for side, shard in enumerate(shards)]
        expected = [trial(home, tasks)[1] for home in homes]
        if not np.allclose(expected[0].sums, expected[1].sums):
            return homes, expected
    raise AssertionError("no split key gives the canary to the tasks")


def trial(home: Path, tasks: Sequence[Task]) -> tuple[Observation, Observation]:
    """Take part in the tasks with a fresh copy of a home: what the attacker reads, and the same without noise.

    Each entry of a vector is in standard deviations of the noise that the round's part of epsilon calls for.
    """
    with TemporaryDirectory() as name:
        gate = Gate(DatasetStore(Home(Path(shutil.copytree(home, Path(name) / "home")))))
        promised = sum(task.view.cost(0).models + task.view.cost(0).count for task in tasks)
        context = GateContext(tasks=tuple(task.view for task in tasks), limit=epsilon_at(promised, DELTA) + 1e-6)
        counts, vectors = np.zeros(2, np.int64), []
        for task in tasks:
            count = register(gate, context, task.view, FIRST, Approval.MANUAL).samples
            for current in task.rounds:
                received, exact, units = release_round(gate, context, task.view, current)
                assert exact.sensitivity is not None, "the task is private"
                deviations = exact.sensitivity / sqrt(task.view.cost(count).models * task.view.share([current.number]))
                vectors.append(np.array([received, exact.values]) / np.where(deviations, deviations, np.inf))
            counts += count, units
    sides = ([vector[side] for vector in vectors] for side in (0, 1))
    seen, noiseless = (np.array(list(zip_longest(*side, [], fillvalue=0.0))).T for side in sides)
    return Observation(int(counts[0]), seen), Observation(int(counts[1]), noiseless)


def release_round(gate: Gate, context: GateContext, task: TaskView, current: SumRound) -> tuple[Vector, Statistic, int]:
    """A round at the site: the vector that the colluders unmask, the site's statistic, and its training patients."""
    assert task.terms is not None, "a task on sums has terms"
    client, slot = MaskingClient(gate, CHAIN, SITE), Slot(task.id, current.number, 0)
    plan, output = gate.plan_model(context, task, current.number), gate.store.home.root / "statistic"
    run_statistic(StatisticJob(current, str(plan.path), str(output)))
    exact = parse_statistic(output.read_bytes())
    client.hold(context, task, plan.entry, output)
    keys = {SITE: client.key(slot), **{account: public_key(account) for account in COLLUDERS}}
    cohort = tuple(CohortMember(account, key, 1) for account, key in keys.items())
    blob = client.mask(context, task, MaskUpdate(slot, NO_BLOB, NO_BLOB, cohort, task.specification, task.terms, 0))
    duty = ReleaseUpdate(task.id, current.number, blob, cohort, task.specification, task.terms)
    sent, view = client.release(context, task, duty).read_bytes(), view_of(CHAIN, slot, NO_BLOB, NO_BLOB, cohort)
    masks = (b"".join(masked([encode(0 * exact.values)], account, account, cohort, view)) for account in COLLUDERS)
    patients = unit_count(load_shard(plan.path, exact=False).train) if task.profile.publishes_count else 0
    return total([sent, *masks], len(exact.values)).values, exact, patients


def audit_nodes(*, epsilon: float, trials: int, seed: int) -> Audit:
    """Run gam tasks on node processes, until each file has at least so many trials."""
    sides: list[list[dict[str, bool]]] = [[], []]
    distances, noises = [], []
    with TemporaryDirectory() as name, neighbouring_nodes(Path(name), seed) as (testnet, neighbours):
        while len(sides[0]) < trials:
            task = testnet.train(METHOD, name=f"audit-{len(noises)}", epsilon=epsilon, **NODE_TASK)
            task.wait()
            for index, (home, shards) in enumerate(neighbours.items()):
                seen, *expected = node_trial(home, testnet.home, task.id, shards)
                found = guesses(expected, seen)
                del found["count"]  # a site repeats its first noisy count, so these trials would not be independent
                sides[index % 2].append(found)
                distances.append(float(np.linalg.norm(expected[1].sums - expected[0].sums)))
                noises.append((seen.sums - expected[index % 2].sums).ravel())
    noise = np.concatenate(noises)
    size = sqrt(np.square(noise[noise != 0]).mean())
    return Audit(DELTA, sqrt(cost_at(epsilon, DELTA)), lower_bounds(sides), max(distances), size)


@contextmanager
def neighbouring_nodes(folder: Path, seed: int) -> Iterator[tuple[Testnet, dict[Home, list[Shard]]]]:
    """A testnet whose split keys all train on the canary, and both files as each site's key splits them."""
    schema, path = Schema.from_document(BINARY), folder / "schema.toml"
    path.write_text(schema_text(schema))
    shards = read_neighbours(folder, schema, CANARY_COPIES)
    files = {f"node{index}": folder / ("with.csv" if index % 2 else "without.csv") for index in range(NODES)}
    config = {"training": {"control": False}}
    for attempt in range(seed, seed + MAX_KEYS):
        with start_testnet(
            sites=files,
            seed=attempt,
            dictionary=path,
            unit="patient",
            config=config,
            directory=folder / f"net{attempt}",
        ) as testnet:
            neighbours = {node.home: [split_as(node.home, one) for one in shards] for node in testnet.nodes.values()}
            if all(len(absent.train) < len(present.train) for absent, present in neighbours.values()):
                yield testnet, neighbours
                return
    raise AssertionError("no split keys train on the canary")


def split_as(home: Home, shard: Shard) -> Shard:
    """A file under a home's split key, whichever file that home has imported."""
    with TemporaryDirectory() as name:
        return load_shard(Home(stored(Path(name), shard, read_seed(home.data_key_file), [])).shard, exact=False)


def node_trial(site: Home, attacker: Home, task_id: str, shards: Sequence[Shard]) -> list[Observation]:
    """A site's count and vectors as another node has them, then each file's without noise; scaled as in `trial`."""
    with open_reader(site) as reader:
        task = GateContext.from_json(reader.privacy_context()).task(task_id)
        files = reader.models(task=task_id)
    assert task is not None and task.terms is not None and task.participant is not None  # noqa: PT018
    blobs, account = BlobStore(attacker.blobs, is_shared=True), account_text(site.load_account())
    ids = {(one["kind"], one["round"], one["client"]): BlobId(bytes.fromhex(one["id"])) for one in files}
    engine = engine_for(sum_task(task.specification, task.terms, blobs.get))
    count, rounds = task.participant.samples, []
    for number in range(1, task.specification.rounds + 1):
        start = RoundStart(number, {}, blobs.get(ids["solver-state", number - 1, None]) if number > 1 else b"")
        received = total([blobs.get(ids["vector", number, account])], engine.length).values
        vectors = np.array([received, *(engine.statistic(start, shard).values for shard in shards)])
        rounds.append(vectors * sqrt(task.cost(count).models * task.share([number])))  # the promised sensitivity is 1
    counts = (count, *(unit_count(shard.train) for shard in shards))
    return list(map(Observation, counts, np.stack(rounds, axis=1)))


@click.command()
@click.argument("subject", type=click.Choice(list(SUBJECTS)))
@click.option("--fault", type=click.Choice([fault.value for fault in Fault]), default="none", help="Defect to plant.")
@click.option("--nodes", "on_nodes", is_flag=True, help="Audit the vectors that node processes send; only for gam.")
@click.option("--epsilon", type=click.FloatRange(0.1, 20), default=2.0, show_default=True, help="Epsilon of each task.")
@click.option("--trials", type=click.IntRange(1), default=300, show_default=True, help="Trials on each file.")
@click.option("--seed", default=0, show_default=True, help="Random seed for the split key and the noise.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def main(*, subject: str, fault: str, on_nodes: bool, epsilon: float, trials: int, seed: int, as_json: bool) -> None:
    """Audit the privacy guarantee of a task on sums; exit with 1 if it is refuted.

    Example: python -m benchmarks.privacy_audit_sums views --fault ignored-units
    """
    if on_nodes and (subject, fault) != (METHOD, Fault.NONE):
        raise click.UsageError("--nodes audits only gam, and cannot plant a --fault in other processes")
    run = audit_nodes if on_nodes else partial(audit, subject, Fault(fault))
    print_audit(run(epsilon=epsilon, trials=trials, seed=seed), as_json=as_json)


if __name__ == "__main__":
    main()
