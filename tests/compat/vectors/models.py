"""Test vectors of tasks on models: the validators' jobs, on inputs that derive from hashes and so need no storage.

Each function in `EXACT` yields bytes that validators compare. Each in `APPROXIMATE` yields integers that they compare
with a tolerance. Released cases never change; a new setting gets a new case.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from hashlib import sha256
from itertools import count, product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from bflnode.consensus.chain.screen_records import ScreenContext
from bflnode.consensus.chain.selection_terms import Report, SelectionTerms
from bflnode.consensus.chain.specification import AggregationFunctionId, Weighting
from bflnode.consensus.rounds.clustering.spectral import centroids, cluster, matrix_from_triangle
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.aggregate.registry import COMBINATIONS, SERVER_OPTIMISERS, STRATEGIES
from bflnode.fl.aggregate.server_optimiser import SECOND, Step
from bflnode.fl.data.manifest import ModuleSpec, RecipeSpec, TaskManifest
from bflnode.fl.engines import engine_for
from bflnode.fl.models.task_model import compressed_format, task_model
from bflnode.fl.recipes.learner import trial
from bflnode.fl.recipes.validation import pack_arrays
from bflnode.fl.sums.ring import encode
from bflnode.fl.sums.task import MEAN, NEWTON, SumTask
from bflnode.fl.tables.schemas.columns import NumberColumn, TargetClass
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tensors.compression import MAGIC
from bflnode.fl.tensors.weights import CLASS_COUNTS, DType, TensorSpec, TensorTable, parse, serialize
from bflnode.node.workers import jobs as jobs
from bflnode.node.workers.handlers import run_job
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish
from tests.consensus.rounds.test_model_selection import in_edition, metrics, play, play_history
from tests.fl.recipes.modules import module_recipe

from .bounds import median_clip, pay_of_screened_sums, sum_limits, sum_measurements
from .gam import gam_rounds, skewed_rounds, valued_rounds
from .inputs import dense, integers, scaled, uneven, whole
from .named_sites import named_sites
from .rounds import group_bases, kept_clusters, queue_and_pay, stable_groups
from .screening import (
    agreement_without_sketches,
    cluster_choice,
    label_bits,
    label_rule,
    opposition,
    opposition_history,
    stored_sketches,
)

MLP = "mlp/1x2x2/3"

RECIPE = RecipeSpec(
    name="batch-norm",
    digest="0" * 64,
    tensors=(
        TensorSpec("weight", DType.F32, (30, 20)),
        TensorSpec("variance", DType.F32, (30,)),
        TensorSpec("batches", DType.I64, (30,)),
    ),
    statistics=("variance",),
)
"""A small model with statistics and integer counters."""

BATCH_NORM, MANIFEST = RECIPE.architecture_id, TaskManifest(recipe=RECIPE).to_bytes()

MODULE_SOURCE = """
from torch import nn

def build_model():
    return nn.Sequential(nn.Flatten(), nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 3))
"""

MODULE = RecipeSpec(
    name="module",
    digest="1" * 64,
    tensors=(
        TensorSpec("1.weight", DType.F32, (8, 4)),
        TensorSpec("1.bias", DType.F32, (8,)),
        *(TensorSpec(f"2.{name}", DType.F32, (8,)) for name in ("weight", "bias", "running_mean", "running_var")),
        TensorSpec("2.num_batches_tracked", DType.I64, ()),
        TensorSpec("4.weight", DType.F32, (3, 8)),
        TensorSpec("4.bias", DType.F32, (3,)),
    ),
    statistics=("2.num_batches_tracked", "2.running_mean", "2.running_var"),
    module=ModuleSpec(head=("4.weight", "4.bias"), classes=3, input_shape=(1, 2, 2)),
)
"""An own model, whose head only the manifest identifies."""

LABELS = (0, 0, 1, 0, 1, 0, 0)
WEIGHTS = (30, 7, 11, 100, 3, 19, 53)
CLASSES = (b"\7", b"\3", b"\1", b"\6", b"\5", b"\7", b"\2")


class Files:
    """Writes the inputs of jobs into a folder."""

    def __init__(self, folder: Path, values: Callable[[str, int], np.ndarray] = dense, architecture: str = MLP) -> None:
        self.values, self.architecture = values, architecture
        self.manifest = MANIFEST if architecture == BATCH_NORM else b""
        self.task_model = task_model(architecture, self.manifest)
        self._paths = (folder / str(number) for number in count())

    @classmethod
    def of_recipe(cls, folder: Path, recipe: RecipeSpec) -> "Files":
        """Files with the tensors of a recipe."""
        files = cls(folder)
        files.architecture, files.manifest = recipe.architecture_id, TaskManifest(recipe=recipe).to_bytes()
        files.task_model = task_model(files.architecture, files.manifest)
        return files

    def write(self, content: bytes = b"") -> str:
        """The path of a new file."""
        path = next(self._paths)
        path.write_bytes(content)
        return str(path)

    def model(self, seed: str, table: TensorTable | None = None) -> str:
        """The path of a new model, or of other tensors."""
        tensors = {}
        for spec in (table or self.task_model.table).tensors:
            is_counter = spec.dtype is DType.I64
            values = (whole if is_counter else self.values)(f"{seed} {spec.name}", spec.elements)
            if is_counter or spec.name in (SECOND, *self.task_model.roles.statistics):
                values = np.abs(values)
            tensors[spec.name] = values.astype(spec.dtype.numpy).reshape(spec.shape)
        return self.write(serialize(tensors))

    def clients(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Each client's trained model, and its base model."""
        bases = [self.model("base 0"), self.model("base 1")]
        trained = tuple(self.model(f"client {client}") for client in range(len(LABELS)))
        return trained, tuple(bases[label] for label in LABELS)

    def samples(self, shape: tuple[int, ...] = (1, 2, 2)) -> str:
        """The path of labelled samples with four inputs."""
        inputs = (4 * np.abs(dense("inputs", 120))).astype(np.float32).reshape(-1, *shape)
        return self.write(serialize_samples(inputs, np.arange(len(inputs)) % 3))


def _run(job: jobs.Job) -> Any:
    return run_job(job, lambda *_: None, 1)


def _read(*paths: str) -> bytes:
    return b"".join(Path(path).read_bytes() for path in paths)


def _triangle(labels: tuple[int, ...], contrast: int) -> bytes:
    is_same = np.equal.outer(labels, labels)[np.triu_indices(len(labels), 1)]
    return (integers("similarity", len(is_same), 2000) + contrast * is_same).astype(">i2").tobytes()


def aggregation(strategy: str, combination: str, folder: Path) -> Iterator[bytes]:
    """Two cluster models and the global model, with plain and with unusual settings."""
    plain = jobs.RuleSettings(strategy, combination)
    shared = 300 if STRATEGIES[strategy].mixes_global_model else 1000
    unusual = replace(plain, hostile_permille=300, clip_permille=700, step_permille=1300, shared_permille=shared)
    for values in (dense, whole, uneven):
        job = _aggregate_job(Files(folder, values), plain)
        weighted = replace(job, rule=unusual, weights=WEIGHTS if combination == "mean" else job.weights)
        for variant in (job, weighted, replace(weighted, triangle=_triangle(LABELS, 3000))):
            _run(variant)
            yield _read(*job.output_paths)


def _aggregate_job(files: Files, rule: jobs.RuleSettings) -> jobs.AggregateJob:
    trained, bases = files.clients()
    outputs = (files.write(), files.write(), files.write())
    return jobs.AggregateJob(files.architecture, trained, (1,) * len(LABELS), LABELS, outputs, rule, bases, CLASSES)


def statistics(combination: str, folder: Path) -> Iterator[bytes]:
    """The aggregation of tensors that take no server step."""
    job = _aggregate_job(Files(folder, dense, BATCH_NORM), jobs.RuleSettings("paa", combination, step_permille=1300))
    _run(replace(job, manifest=MANIFEST))
    yield _read(*job.output_paths)


def own_model(strategy: str, folder: Path) -> Iterator[bytes]:
    """The aggregation of a classifier, of one whose head has no bias, and of a model with its own loss."""
    shared = 300 if STRATEGIES[strategy].mixes_global_model else 1000
    modules = (MODULE.module, replace(MODULE.module, head=("4.weight",)), ModuleSpec(loads_data=True))
    for module, combination in product(modules, ("mean", "median")):
        files = Files.of_recipe(folder, replace(MODULE, module=module))
        rule = jobs.RuleSettings(strategy, combination, step_permille=1300, shared_permille=shared)
        job = replace(_aggregate_job(files, rule), manifest=files.manifest)
        _run(job if module.head else replace(job, classes=(b"\1",) * len(LABELS)))
        yield _read(*job.output_paths)


def group_models(folder: Path) -> Iterator[bytes]:
    """Groups' own models and the result, with a majority, without one, and with a site that is alone."""
    rule = jobs.RuleSettings("prior-rows", "mean", step_permille=1250, shared_permille=0, has_group_models=True)
    for labels, recipe in product((LABELS, (0, 0, 1, 2, 1, 2, 0), (0, 0, 1, 0, 1, 1, 2), (0,) * 7), (None, MODULE)):
        files = Files.of_recipe(folder, recipe) if recipe else Files(folder, uneven)
        outputs = tuple(files.write() for _ in range(max(labels) + 2))
        job = replace(_aggregate_job(files, rule), labels=labels, output_paths=outputs, manifest=files.manifest)
        for variant in (job, replace(job, weights=WEIGHTS, uses_median_statistics=True)):
            _run(variant)
            yield _read(*outputs)


def class_counts(folder: Path) -> Iterator[bytes]:
    """The counts of groups and of all, from plausible and from absurd claims. One update has no counts."""
    files = Files(folder)
    groups = jobs.RuleSettings("prior-rows", "mean", shared_permille=0, has_group_models=True)
    rules = groups, replace(groups, combination="median", shared_permille=300, has_group_models=False)
    claims = integers("counts", 21, 40).reshape(7, 3) + 30, integers("absurd", 21, 1).reshape(7, 3) * (2**63 - 1)
    for rule, claimed, samples in product(rules, claims, (WEIGHTS, (2**63 - 1, *WEIGHTS[1:]))):
        job = replace(_aggregate_job(files, rule), samples=samples)
        for path, counts in zip(job.input_paths[1:], claimed, strict=False):
            Path(path).write_bytes(serialize(parse(_read(path), files.task_model.table) | {CLASS_COUNTS: counts}))
        three = replace(job, labels=(0, 0, 1, 0, 1, 1, 2), output_paths=(*job.output_paths, files.write()))
        for variant in (job, three, replace(three, result_clusters=(0, 1) * rule.has_group_models)):
            _run(variant)
            yield _read(*variant.output_paths)


def compressed_class_counts(folder: Path) -> Iterator[bytes]:
    """The counts that follow the codes of an 8-bit update."""
    files = Files(folder)
    layout = compressed_format(files.task_model)
    _, scales_at, codes_at = layout.sections
    scales = np.abs(dense("scales", (codes_at - scales_at) // 4)).astype("<f4")
    codes = integers("codes", layout.size_bytes - codes_at, 127).astype("i1")
    update = files.write(MAGIC + scales.tobytes() + codes.tobytes() + np.array([41, -2, 17], "<i8").tobytes())
    job = jobs.AggregateJob(MLP, (update,), (1,), (0,), (files.write(),), jobs.RuleSettings("prior-rows"))
    _run(replace(job, base_paths=(files.model("base"),), classes=CLASSES[:1], samples=(60,)))
    yield _read(*job.output_paths)


def results_of_groups(folder: Path) -> Iterator[bytes]:
    """The result of the clusters that the chain names: one, those of two sites or more, and all."""
    rule = jobs.RuleSettings("prior-rows", "mean", step_permille=1250, shared_permille=0, has_group_models=True)
    for clusters, recipe in product(((1,), (0, 1), (0, 1, 2)), (None, MODULE)):
        files = Files.of_recipe(folder, recipe) if recipe else Files(folder, uneven)
        outputs, labels = tuple(files.write() for _ in range(4)), (0, 0, 1, 0, 1, 1, 2)
        job = replace(_aggregate_job(files, rule), labels=labels, output_paths=outputs, manifest=files.manifest)
        for variant in (job, replace(job, weights=WEIGHTS, uses_median_statistics=True)):
            _run(replace(variant, result_clusters=clusters))
            yield _read(*outputs)


def screening(folder: Path) -> Iterator[bytes]:
    """Norms and agreements, and the aggregation of clipped updates, without and with look-ahead momentum."""
    for files in (Files(folder), Files(folder, whole), Files.of_recipe(folder, MODULE)):
        job = replace(_aggregate_job(files, jobs.RuleSettings("paa", "mean")), manifest=files.manifest)
        for ahead in (None, jobs.LookAhead(files.model("earlier"), 0.7)):
            starts = tuple(jobs.Start(base, ahead) for base in job.base_paths)
            measured = _run(jobs.ScreenJob(files.architecture, job.input_paths, starts, files.manifest))
            yield np.array([measured.norms, measured.agreements], ">i8").tobytes()
            _run(replace(job, clips=(jobs.Clip(1, starts[1], 0.3), jobs.Clip(4, starts[4], 0.9))))
            yield _read(*job.output_paths)


def sketches(folder: Path) -> Iterator[bytes]:
    """Sketches and variance exponents, also of a tensor with several blocks and of variances far apart."""
    large = replace(RECIPE, tensors=(TensorSpec("large", DType.F32, (70_001,)), *RECIPE.tensors))
    for recipe, values in ((MODULE, dense), (MODULE, whole), (MODULE, scaled), (large, dense)):
        files = Files.of_recipe(folder, recipe)
        files.values = values
        trained, bases = files.clients()
        starts = tuple(jobs.Start(base, None) for base in bases)
        measured = _run(jobs.ScreenJob(files.architecture, trained, starts, files.manifest))
        yield b"".join(measured.sketches) + np.array(measured.variance_exponents, ">i2").tobytes()


def smallest_sketched_model(folder: Path) -> Iterator[bytes]:
    """Edition 8's measurements around the size at which sketches begin. Statistics and counters are not weights."""
    smallest = ScreenContext((), screens_mistakes=True, is_second_version=True).min_sketched_weights
    for weights in (511, 512):
        tensors = (TensorSpec("weight", DType.F32, (weights,)), *RECIPE.tensors[1:])
        files = Files.of_recipe(folder, replace(RECIPE, tensors=tensors))
        trained, bases = files.clients()
        starts = tuple(jobs.Start(base, None) for base in bases)
        measured = _run(jobs.ScreenJob(files.architecture, trained, starts, files.manifest, smallest))
        assert len(measured.sketches) == (len(trained) if weights == 512 else 0)
        yield b"".join(measured.sketches) + np.array([measured.norms, measured.agreements], ">i8").tobytes()


def median_of_statistics(folder: Path) -> Iterator[bytes]:
    """Cluster models and the global model of a screened round, with an odd and an even number of clients."""
    files = Files.of_recipe(folder, MODULE)
    for strategy, clients in product(("paa", "prior-rows"), (7, 4)):
        job = _aggregate_job(files, jobs.RuleSettings(strategy, "mean", step_permille=1300))
        kept = {name: getattr(job, name)[:clients] for name in ("input_paths", "labels", "base_paths", "classes")}
        job = replace(job, **kept, weights=WEIGHTS[:clients], manifest=files.manifest, uses_median_statistics=True)
        _run(replace(job, clips=(jobs.Clip(1, jobs.Start(job.base_paths[1], None), 0.3),)))
        yield _read(*job.output_paths)


def large_tensors(folder: Path) -> Iterator[bytes]:
    """Aggregation with clipping and look-ahead momentum, of a tensor that is processed in several chunks."""
    large = replace(RECIPE, tensors=(TensorSpec("large", DType.F32, (70_001,)), *RECIPE.tensors))
    files = Files.of_recipe(folder, large)
    job = replace(_aggregate_job(files, jobs.RuleSettings("paa", "mean", step_permille=1300)), manifest=files.manifest)
    start = jobs.Start(job.base_paths[1], jobs.LookAhead(files.model("earlier"), 0.7))
    for variant in (job, replace(job, clips=(jobs.Clip(1, start, 0.3),), uses_median_statistics=True)):
        _run(variant)
        yield _read(*job.output_paths)


def server_optimiser(name: str, folder: Path) -> Iterator[bytes]:
    """Models and moments of three rounds: from the beginning, and from given moments."""
    optimiser = replace(SERVER_OPTIMISERS[name], eta=0.3, beta1=0.9, beta2=0.9, tau=1e-3)
    for values, has_moments in product((dense, whole), (False, True)):
        files = Files(folder, values)
        moments = files.model("moments", Step(optimiser, files.task_model, {}, {}).table) if has_moments else ""
        model = files.model("base")
        for number in range(3):
            step = jobs.OptimiserStep(optimiser, model, moments, files.write())
            model, moments = files.write(), step.moments_path
            _run(jobs.AggregateJob(MLP, (files.model(f"round {number}"),), (1,), (0,), (model,), step=step))
            yield _read(model, moments)


def secure_mean(folder: Path) -> Iterator[bytes]:
    """FedAvg on summed updates."""
    for step, (values, architecture) in product((0.6, 0.3, 0.9, 1.2, 1.8), ((whole, MLP), (dense, BATCH_NORM))):
        files = Files(folder, values, architecture)
        size = files.task_model.table.elements
        vectors = tuple(files.write(encode(values(f"site {site}", size)).tobytes()) for site in range(3))
        task = SumTask(method=MEAN, architecture_id=architecture, manifest=files.manifest, server_step=step)
        job = jobs.SumJob(jobs.SumRound(task, 1, files.model("base")), vectors, files.write(), files.write())
        _run(job)
        yield _read(job.model_path)


def compression(folder: Path) -> Iterator[bytes]:
    """The model that an 8-bit update decodes to. Encoding is not part of the protocol."""
    files = Files(folder, dense, BATCH_NORM)
    layout = compressed_format(files.task_model)
    floats_at, _, codes_at = layout.sections
    counters = np.abs(whole("counters", (floats_at - len(MAGIC)) // 8)).astype("<i8")
    floats = np.abs(dense("scales", (codes_at - floats_at) // 4)).astype("<f4")
    codes = integers("codes", layout.size_bytes - codes_at, 127).astype("i1")
    update, output = files.write(MAGIC + counters.tobytes() + floats.tobytes() + codes.tobytes()), files.write()
    bases = (files.model("base"),)
    _run(jobs.AggregateJob(BATCH_NORM, (update,), (1,), (0,), (output,), base_paths=bases, manifest=MANIFEST))
    yield _read(output)


def clustering(_folder: Path) -> Iterator[bytes]:
    """Labels and centroids, of clear groups and of noise."""
    for clients, clusters, contrast in product((5, 20), (2, 4), (0, 1000, 6000)):
        matrix = matrix_from_triangle(_triangle(tuple(client % 3 for client in range(clients)), contrast), clients)
        labels = cluster(matrix, clusters)
        yield bytes([*labels, *centroids(matrix, labels)])


def selection(_folder: Path) -> Iterator[bytes]:
    """Pooled metrics and the best round, from two sites' reports of either sign that leave remainders."""
    for combination, is_maximised in ((AggregationFunctionId.MEAN, True), (AggregationFunctionId.MEDIAN, False)):
        harness = network(edition=5)
        harness.registers = False
        terms = replace(TERMS, selection=SelectionTerms("loss", is_maximised, 0, trains=True))
        publish(harness, terms, rounds=6, combination=combination, weighting=Weighting.UNIFORM)
        accept(harness)
        harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(3)))
        harness.play_round()
        for first, second in integers("reports", 12, 10**8).reshape(6, 2).tolist():
            play(harness, [Report(37, first).to_bytes(), Report(101, second).to_bytes(), b""])
        yield repr((metrics(harness), harness.task.best.round)).encode()


def selection_among_same_sites(_folder: Path) -> Iterator[bytes]:
    """The best round and early stopping in edition 6, while sites fail, join and leave."""
    for history in ("abc9 abc7 abc8", "abc1 abc5 abc4 ab9 abc4", "ab8 ab9 abc1 abc3 abc2", "abc9 ab1 ab2 ab3"):
        harness = in_edition(6, patience=2)
        play_history(harness, history)
        yield repr((metrics(harness), harness.task.best.round, harness.task.only_evaluates)).encode()


@contextmanager
def _installed_module(folder: Path) -> Iterator[tuple[Files, dict[str, Any], str]]:
    """The files of `MODULE`, the fields that a job needs to run its code, and the path of public samples."""
    with trial(module_recipe(folder / "module", MODULE_SOURCE)) as installation:
        files = Files.of_recipe(folder, replace(MODULE, digest=installation.digest))
        inputs = (16 * dense("inputs", 120)).astype(np.float32).reshape(-1, 1, 2, 2)
        samples = files.write(pack_arrays({"x": inputs, "y": np.arange(len(inputs)) % 3}))
        yield files, {"manifest": files.manifest, "recipe": jobs.RecipeRun(installation)}, samples


def own_similarities(folder: Path) -> Iterator[int]:
    """Correlations of an own model's updates, and of the prototypes that its code computes."""
    with _installed_module(folder) as (files, recipe, samples):
        trained, bases = files.clients()
        for job in (
            jobs.UpdateMatrixJob(files.architecture, trained, bases, files.manifest),
            jobs.MatrixJob(files.architecture, trained, jobs.PublicProbe(samples, bytes(32), 4), **recipe),
        ):
            yield from np.frombuffer(_run(job).triangle, ">i2").tolist()


def own_coalitions(folder: Path) -> Iterator[int]:
    """Validation losses that an own model's code computes."""
    with _installed_module(folder) as (files, recipe, samples):
        clients = tuple(map(jobs.ValuedClient, *files.clients()))
        members = tuple(bytes([mask]) for mask in (0, 1, 4, 21, 127))
        yield from _run(jobs.CoalitionsJob(files.architecture, clients, samples, members, time_s=3600, **recipe)).losses


def similarities(folder: Path) -> Iterator[int]:
    """Correlations of updates and of prototypes, in units of 10^-4."""
    files = Files(folder)
    trained, bases = files.clients()
    probe = jobs.PublicProbe(files.samples(), bytes(32), 4)
    for job in (jobs.UpdateMatrixJob(MLP, trained, bases), jobs.MatrixJob(MLP, trained, probe)):
        yield from np.frombuffer(_run(job).triangle, ">i2").tolist()


def coalitions(folder: Path) -> Iterator[int]:
    """Validation losses in micro-nats, without and with look-ahead momentum."""
    files = Files(folder)
    members = tuple(bytes([mask]) for mask in (0, 1, 4, 21, 95, 126, 127))
    for ahead in (None, jobs.LookAhead(files.model("earlier"), 0.7)):
        clients = tuple(jobs.ValuedClient(model, base, ahead) for model, base in zip(*files.clients(), strict=True))
        yield from _run(jobs.CoalitionsJob(MLP, clients, files.samples(), members, time_s=3600)).losses


def allowances(_folder: Path) -> Iterator[bytes]:
    """Size allowances for odd and even numbers of clients."""
    from bflnode.consensus.economy.shapley import size_allowances

    for samples in ((7,), (1, 3), (3000, 1000, 310, 300, 100), (5, 99, 100, 101, 399, 401)):
        yield repr(size_allowances(replace(TERMS, has_size_allowance=True), samples)).encode()


def coalitions_with_allowances(folder: Path) -> Iterator[int]:
    """Validation losses where some clients' updates may exceed the median norm."""
    files = Files(folder)
    members = tuple(bytes([mask]) for mask in (0, 1, 4, 21, 95, 126, 127))
    ahead = jobs.LookAhead(files.model("earlier"), 0.7)
    entries = zip(*files.clients(), (2.0, 1.0, 1.414, 1.0, 1.01, 2.0, 1.1), strict=True)
    clients = tuple(jobs.ValuedClient(model, base, ahead, allowance) for model, base, allowance in entries)
    yield from _run(jobs.CoalitionsJob(MLP, clients, files.samples(), members, time_s=3600)).losses


def newton_coalitions(folder: Path) -> Iterator[int]:
    """The same for the vectors of Newton's method."""
    columns = tuple(NumberColumn(name=name) for name in "abcd")
    schema = Schema(target="y", columns=columns, classes=tuple(TargetClass(name=one, values=(one,)) for one in "uvw"))
    task = SumTask(method=NEWTON, architecture_id="linear/1x1x4/3", schema=schema.to_bytes(), rounds=3)
    files, length = Files(folder, dense, task.architecture_id), engine_for(task).length
    base = files.model("base")
    vectors = (encode(np.abs(whole(f"site {site}", length))).tobytes() for site in range(3))
    clients = tuple(jobs.ValuedClient(files.write(vector), base) for vector in vectors)
    members = tuple(bytes([mask]) for mask in range(8))
    job = jobs.CoalitionsJob(task.architecture_id, clients, files.samples((1, 1, 4)), members, time_s=3600)
    yield from _run(replace(job, sums=jobs.SumRound(task, 1, base))).losses


def gam_coalitions(folder: Path) -> Iterator[int]:
    """The same for the vectors of `gam`."""
    members = tuple(bytes([mask]) for mask in range(8))
    for task, start, vectors in valued_rounds():
        files = Files(folder, dense, task.architecture_id)
        shape, classes = files.task_model.network.input_shape, files.task_model.classes
        inputs = (4 * dense("inputs", 30 * shape[2])).astype(np.float32).reshape(-1, *shape)
        targets = (1100 + 1500 * dense("targets", 30)).astype(np.float32) if classes == 1 else None
        samples = files.write(serialize_samples(inputs, np.arange(30) % classes, targets))
        base, state = files.write(serialize(start.model)), files.write(start.state)
        clients = tuple(jobs.ValuedClient(files.write(encode(vector).tobytes()), base) for vector in vectors)
        job = jobs.CoalitionsJob(task.architecture_id, clients, samples, members, time_s=3600)
        yield from _run(replace(job, sums=jobs.SumRound(task, start.number, base, state))).losses


EXACT: dict[str, Callable[[Path], Iterator[bytes]]] = {
    **{f"{one} of {other}": partial(aggregation, one, other) for one, other in product(STRATEGIES, COMBINATIONS)},
    **{f"{name} with batch statistics": partial(statistics, name) for name in COMBINATIONS},
    **{f"server optimiser {name}": partial(server_optimiser, name) for name in SERVER_OPTIMISERS},
    "secure mean": secure_mean,
    "compression": compression,
    "clustering": clustering,
    "selection": selection,
    **{f"{name} of an own model": partial(own_model, name) for name in STRATEGIES},
    "screening": screening,
    "selection among the same sites": selection_among_same_sites,
    "sketches": sketches,
    "median of statistics": median_of_statistics,
    "opposition": opposition,
    "history of opposition": opposition_history,
    "label rule": label_rule,
    "choice of clusters": cluster_choice,
    "queue and pay": queue_and_pay,
    "rotating queue and pay": partial(queue_and_pay, edition=8),
    "large tensors": large_tensors,
    "smallest sketched model": smallest_sketched_model,
    "stored sketches": stored_sketches,
    "agreement without sketches": agreement_without_sketches,
    "one-bit label reports": label_bits,
    "scale-free choice of clusters": partial(cluster_choice, is_scale_free=True),
    "fixed number of groups": partial(cluster_choice, max_clusters=3, is_scale_free=True, is_fixed=True),
    "group models": group_models,
    "bases and pay of groups": group_bases,
    "stable groups": stable_groups,
    "results of groups": results_of_groups,
    "size allowances": allowances,
    "gam": gam_rounds,
    "measurements of sums": sum_measurements,
    "limits of sums": sum_limits,
    "pay of screened sums": pay_of_screened_sums,
    "clip near the median": median_clip,
    "named sites": named_sites,
    "kept clusters": kept_clusters,
    "calibration of skewed outcomes": skewed_rounds,
    "class counts": class_counts,
    "class counts of a compressed update": compressed_class_counts,
}

WITH_RECIPE = {"similarities of an own model": own_similarities, "coalitions of an own model": own_coalitions}
"""These start a recipe's process."""

APPROXIMATE = {
    "similarities": similarities,
    "coalitions": coalitions,
    "coalitions with size allowances": coalitions_with_allowances,
    "Newton coalitions": newton_coalitions,
    "gam coalitions": gam_coalitions,
    **WITH_RECIPE,
}


def compute(case: str) -> list[str] | list[int]:
    """The digests or integers of a case, by the imported code."""
    with TemporaryDirectory() as folder:
        if case in APPROXIMATE:
            return list(APPROXIMATE[case](Path(folder)))
        return [sha256(result).hexdigest()[:16] for result in EXACT[case](Path(folder))]
