"""Every setting reaches the task through every entry point, or is refused with a reason; the reference lists it."""

import json
import re
from collections.abc import Callable, Mapping
from operator import attrgetter
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import tomli_w

from bflnode.consensus.chain.optimiser_terms import Optimiser
from bflnode.consensus.chain.specification import AggregationFunctionId, ProbeMode, Similarity, StrategyId, Weighting
from bflnode.consensus.chain.terms import Compression, Election, ImageShifts, LocalTraining, Pay, Screen
from bflnode.consensus.codec.keys import account_text
from bflnode.fl.aggregate.paa_prototypes import serialize_samples
from bflnode.fl.data.manifest import Preprocessing, TaskManifest
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.fl.formulas.plans.keys import PLAN_KEYS
from bflnode.fl.models.architectures import architecture
from bflnode.fl.simulation.population import make_population
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError
from bflnode.node.config.settings import load_configuration
from bflnode.node.experiments.classifier_run import Run
from bflnode.node.experiments.file import parse_experiment
from bflnode.node.experiments.pool import InProcessPool
from bflnode.node.experiments.results import read_table
from bflnode.node.experiments.round import model_id
from bflnode.node.experiments.run import (
    Workers,
    make_configured_method,
    population_options,
    read_data,
    read_sites,
    run_experiment,
)
from bflnode.node.experiments.store import ExperimentFolder, make_folder
from bflnode.node.experiments.task import EXPERIMENT_KEYS
from bflnode.node.membership.founding.genesis import found
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import nest, setting_schemas
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.task import flag_spelling
from tests.command_reference import full_reference
from tests.node.command_line import complaint, run
from tests.node.membership.founding.founders import agreement, key_of, member
from tests.node.tasks.task_files import read_order

MODEL, CLASSES, SITES = architecture("mlp/1x2x2/2"), ("healthy", "ill"), ("north", "south", "east")
PROBE = LabelledData(np.ones((2, 1, 2, 2), np.float32), np.zeros(2, np.int64), CLASSES)
WINDOWED = TaskManifest(class_names=CLASSES, preprocessing=Preprocessing(intensity=(0, 1)))
CENTRE = key_of("centre").account
SCHEMA = {"target": "ill", "classes": {"no": [0], "yes": [1]}, "columns": {"pain": {"levels": [0, 1, 2]}}}

CASES: Mapping[str, Mapping[str, tuple[Any, str, Any]]] = {
    "general": {
        "name": ("other", "specification.name", "other"),
        "architecture": (MODEL.id, "specification.architecture", MODEL.id),
        "classes": (list(CLASSES), "terms.class_names", CLASSES),
        "seed": (9, "specification.initial_model", model_id(MODEL.initial_weights(9))),
        "rounds": (3, "specification.rounds", 3),
        "reward": (0.5, "specification.reward", 500_000),
        "training.epochs": (2, "specification.epochs", 2),
        "training.batch_size": (8, "specification.batch_size", 8),
        "training.learning_rate": (0.02, "specification.learning_rate_micro", 20_000),
        "participants": (2, "specification.clients_start", 2),
        "max_participants": (7, "specification.clients_max", 7),
        "weighting": ("Samples", "specification.weighting", Weighting.SAMPLES),
        "server_step": (1.5, "specification.step_permille", 1500),
        "momentum": (0.1, "specification.momentum_permille", 100),
        "shared": (0.6, "specification.shared_permille", 600),
        "clusters": (3, "specification.clusters", 3),
        "election": ("race", "terms.election", Election.RACE),
        "rho": (3, "specification.rho", 3),
    },
    "clipping": {
        "combination": ("norm-clipping", "specification.combination", AggregationFunctionId.NORM_CLIPPING),
        "clip": (1.5, "specification.clip_permille", 1500),
        "initial": ("start.safetensors", "specification.initial_model", model_id(MODEL.initial_weights(77))),
        "min_participants": (2, "specification.clients_min", 2),
        "rule": ("paa", "specification.rule", StrategyId.PAA),
        "similarity": ("updates", "specification.similarity", Similarity.UPDATES),
    },
    "probe": {
        "probe": ("probe.npz", "specification.probe_set", model_id(serialize_samples(PROBE.inputs, PROBE.labels))),
        "psi": (2, "specification.psi", 2),
        "combination": ("trimmed-mean", "specification.combination", AggregationFunctionId.TRIMMED_MEAN),
        "hostile": (0.34, "specification.hostile_permille", 340),
    },
    "compression": {"compression": ("int8", "terms.compression", Compression.INT8)},
    "screening": {
        "screen": ("Strict", "terms.screen", Screen.STRICT),
        "label_check": (False, "terms.skips_label_check", True),
    },
    "local training": {
        "local_training": ("Plain", "terms.local_training", LocalTraining.PLAIN),
        "min_steps": (33, "terms.min_steps", 33),
        "image_shifts": ("on", "terms.image_shifts", ImageShifts.ON),
    },
    "selection": {
        "select": ("loss", "terms.selection.metric", "loss"),
        "direction": ("Max", "terms.selection.is_maximised", True),
        "patience": (4, "terms.selection.patience", 4),
        "min_test_samples": (3, "terms.selection.min_test_samples", 3),
    },
    "optimiser": {
        "server_optimiser": ("Yogi", "terms.optimiser.kind", Optimiser.YOGI),
        "eta": (0.0316, "terms.optimiser.eta_nano", 31_600_000),
        "beta1": (0.5, "terms.optimiser.beta1_nano", 500_000_000),
        "beta2": (0.999, "terms.optimiser.beta2_nano", 999_000_000),
        "tau": (1e-9, "terms.optimiser.tau_pico", 1000),
    },
    "linear": {
        "architecture": ("linear/1x2x2/2", "specification.similarity", Similarity.UPDATES),
        "rule": ("paa", "specification.rule", StrategyId.PAA),
    },
    "times": {
        "times.registration": (30, "specification.deadlines.registration_ms", 30_000),
        "times.training": (40, "specification.deadlines.commit_ms", 40_000),
        "times.aggregation": (700, "specification.deadlines.aggregate_ms", 700_000),
        "times.approval": (50, "terms.approval_ms", 50_000),
        "wait_for_all": (True, "terms.waits_for_all", True),
    },
    "shapley": {
        "pay": ("shapley", "terms.pay", Pay.SHAPLEY),
        "validation": ("probe.npz", "terms.pay", Pay.SHAPLEY),
        "valued": (2, "terms.valued_rounds", 2),
        "centres": ([account_text(CENTRE)], "terms.centres", (CENTRE,)),
        "split.value": (40, "terms.value", 4000),
        "split.reputation": (30, "terms.reputation", 3000),
        "split.aggregator": (20, "terms.aggregator", 2000),
        "split.centre": (10, "terms.centre", 1000),
    },
    "own probe": {
        "probe_mode": ("aggregator", "specification.probe_mode", ProbeMode.AGGREGATOR),
        "similarity": ("prototypes", "specification.similarity", Similarity.PROTOTYPES),
    },
    "privacy": {
        "epsilon": (3, "terms.epsilon_milli", 3000),
        "combination": ("median", "specification.weighting", Weighting.UNIFORM),
    },
    "intensity": {
        "intensity": ([0, 1], "terms.manifest", model_id(WINDOWED.to_bytes())),
        "classes": (list(CLASSES), "terms.class_names", CLASSES),
    },
    "table": {
        "schema": (SCHEMA, "terms.schema", model_id(Schema.from_document(SCHEMA).to_bytes())),
        "architecture": ("linear", "specification.clusters", 1),
    },
    "trees": {
        "schema": (SCHEMA, "terms.sums.is_masked", True),
        "architecture": ("trees", "specification.rounds", 50),
        "depth": (3, "specification.architecture", "trees/1x1x3/2/49x3"),
        "training.learning_rate": (0.1, "specification.learning_rate_micro", 100_000),
    },
}
"""Settings that go together: each with its value, and the attribute of the task that shows it with its value."""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    data = LabelledData(np.random.default_rng(1).random((120, 1, 2, 2), np.float32), np.arange(120) % 2, CLASSES)
    for name in ("sites", "tables"):
        (tmp_path / name).mkdir()
    for site in SITES:
        save_shard(tmp_path / "sites" / f"{site}.npz", Shard(data, data))
        (tmp_path / "tables" / f"{site}.csv").write_text(
            "pain,ill\n" + "".join(f"{n % 3},{n % 2}\n" for n in range(90))
        )
    half = PROBE.take(np.array([0]))
    save_shard(tmp_path / "probe.npz", Shard(half, half))
    (tmp_path / "start.safetensors").write_bytes(MODEL.initial_weights(77))
    return tmp_path


def document(settings: Mapping[str, Any]) -> dict[str, Any]:
    return nest({"name": "walk", "reward": 1, "architecture": MODEL.id, **settings})


def write(folder: Path, settings: Mapping[str, Any]) -> Path:
    (folder / "task.toml").write_text(tomli_w.dumps(document(settings)))
    return folder / "task.toml"


def task_file(folder: Path, settings: Mapping[str, Any]) -> Any:
    return build_draft(read_order(write(folder, settings)), folder).body


def network_file(folder: Path, settings: Mapping[str, Any]) -> Any:
    agreed = agreement(folder, tomli_w.dumps(document({"founders": SITES, **settings})))
    return found(agreed, [member(agreed.hash, name) for name in SITES]).genesis.tasks[0]


def initialised(folder: Path, *flags: Any) -> Any:
    result = run("testnet", "init", "-o", folder / "net", *flags)
    if result.exit_code:
        assert not (folder / "net").exists()
        raise HomeError(complaint(result, result.exit_code))
    return load_testnet(folder / "net").homes[0].load_genesis().tasks[0]


def partitioned(folder: Path, settings: Mapping[str, Any], *flags: Any) -> Any:
    data = ("-v", 3, "--alpha", 0, "--dataset", "npz", "--data", folder / "sites" / "north.npz")
    return initialised(folder, *data, "--task", write(folder, settings), *flags)


def sites(folder: Path, settings: Mapping[str, Any]) -> Any:
    place = folder / ("tables" if "schema" in settings else "sites")
    return initialised(folder, "--sites", place, "--task", write(folder, settings))


def experiment_folder(folder: Path, settings: Mapping[str, Any], **outer: Any) -> ExperimentFolder:
    outer = {"data": {"kind": "npz", "path": "sites/north.npz"}, **outer}
    content = tomli_w.dumps({**outer, "task": document({"participants": 3, **settings})}).encode()
    file = folder / "experiment.toml"
    return make_folder(folder / model_id(content).hex()[:8], file, parse_experiment(content, file), content)


def experiment_run(folder: Path, settings: Mapping[str, Any]) -> Run:
    made = experiment_folder(folder, settings)
    (plan,) = made.plans
    population = make_population(read_data(made), population_options(made.experiment, plan.alpha, plan.seed))
    return Run(made, plan, make_configured_method(plan.entry), population, InProcessPool(population))


def experiment(folder: Path, settings: Mapping[str, Any]) -> Any:
    started = experiment_run(folder, settings)
    next(started.rounds())
    assert started.chain is not None
    return started.chain.task


ENTRY_POINTS = (task_file, network_file, partitioned, sites, experiment)

REFUSED: Mapping[tuple[str, object], str] = {
    ("times", experiment): "never late",
    ("selection", experiment): "metrics of every round",
    ("table", experiment): 'set data.kind = "sites"',
    ("trees", experiment): "is for tasks on sums",
    ("trees", partitioned): "with --sites",
    ("table", partitioned): "with --sites",
    ("shapley", network_file): "needs a requester",
    **{("own probe", entry): "could cancel a round" for entry in (task_file, network_file, sites)},
}


def test_the_cases_cover_the_model() -> None:
    in_test_models = {"encoder", "text", "target", "recipe"}
    in_test_models |= {"settings"}  # in test_recipe_sweeps
    in_test_models |= {"links.client_mbit", "links.validator_mbit", "times.valuation"}  # in test_sizing
    in_test_models |= {"sites"}  # below, and in test_named_sites
    in_test_models |= {"auto_cancel"}  # below, and in test_comparison
    in_test_sums = {"solver", "secure_aggregation", "colluders", "shared_noise"}
    in_test_sums |= {"analysis", "columns", "site_effects", "report_times", "evaluate"}
    in_test_sums |= {*PLAN_KEYS, "analyses"}  # in test_plans
    assert {key for case in CASES.values() for key in case} | in_test_models | in_test_sums == set(setting_schemas())


@pytest.mark.parametrize(
    ("case", "entry"),
    [(case, entry) for case in CASES for entry in ENTRY_POINTS],
)
def test_settings_reach_the_task_or_are_refused(folder: Path, case: str, entry: Callable[..., Any]) -> None:
    settings = {key: value for key, (value, _, _) in CASES[case].items()}
    if (case, entry) in REFUSED:
        with pytest.raises(HomeError, match=REFUSED[case, entry]):
            entry(folder, settings)
        return
    task, expected = entry(folder, settings), {path: value for _, path, value in CASES[case].values()}
    if entry is experiment and expected.pop("terms.centres", None):
        assert len(task.terms.centres) == 1, "a simulated account replaces the centre"
    assert {path: attrgetter(path)(task) for path in expected} == expected


@pytest.mark.parametrize("entry", ENTRY_POINTS)
def test_only_a_running_network_takes_sites(folder: Path, entry: Callable[..., Any]) -> None:
    with pytest.raises(HomeError, match="only a task that is published on a running network can name its sites"):
        entry(folder, {"sites": list(SITES)})


@pytest.mark.parametrize("entry", ENTRY_POINTS[1:])
def test_only_a_published_task_takes_auto_cancel(folder: Path, entry: Callable[..., Any]) -> None:
    with pytest.raises(HomeError, match="only a task that is published on a running network is cancelled"):
        entry(folder, {"auto_cancel": True})


def test_an_experiment_simulates_a_private_task_on_tables(folder: Path) -> None:
    settings = {"schema": SCHEMA, "architecture": "linear", "epsilon": 3, "rounds": 1, "pay": "shapley"}
    made = experiment_folder(folder, settings, data={"kind": "sites", "path": "tables"})
    run_experiment(made, Workers(), lambda _: None)
    assert sum(read_table(made, "contributions.csv", lambda row: int(row["payout"]))) == pytest.approx(650_000, abs=3)
    assert {shard.train.class_names for shard in read_sites(made, lambda *_: None)} == {("no", "yes")}


def test_aggregation_settings_change_the_models_of_an_experiment(folder: Path) -> None:
    changes: list[dict[str, Any]] = [{}, {"weighting": "samples"}, {"server_step": 2}, {"combination": "median"}]
    models = set()
    for change in changes:
        started = experiment_run(folder, {"rule": "paa", "clusters": 1, **change})
        next(started.rounds())
        models.add(started.chain and started.chain.base(0))
    assert len(models) == len(changes)


def test_an_experiment_refuses_link_rates(folder: Path) -> None:
    with pytest.raises(HomeError, match="links has no effect in an experiment"):
        experiment(folder, {"links.client_mbit": 10})


def test_an_experiment_refuses_two_values_for_a_setting(folder: Path) -> None:
    with pytest.raises(HomeError, match=r"combination differs from the experiment's robust\.name"):
        experiment_folder(folder, {"combination": "krum"}, robust={"name": "median"})


@pytest.mark.parametrize("entry", ENTRY_POINTS)
@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"combination": "krum", "weighting": "samples"}, "krum counts clients equally"),
        ({"participants": 3, "max_participants": 2}, "max_participants is below participants"),
        ({"server_optimiser": "adagrad", "beta2": 0.9}, "beta2 has no effect without"),
        ({"server_optimiser": "adam", "clusters": 2}, "one global model"),
        ({"clusters": 33}, "clusters: give at most 32"),
    ],
)
def test_conflicts_are_refused(folder: Path, entry: Callable[..., Any], settings: dict[str, Any], reason: str) -> None:
    with pytest.raises(HomeError, match=reason):
        entry(folder, settings)


@pytest.mark.parametrize("flags", [("--similarity", "prototypes"), ("--probe-mode", "aggregator")])
def test_released_flags_for_prototypes_of_linear_models_work_with_a_warning(folder, caplog, flags):
    partitioned(folder, {"architecture": "linear/1x2x2/2"}, "--rule", "paa", *flags)
    assert "linear models have no feature extractor" in caplog.text


def test_a_setting_without_effect_is_reported(folder: Path, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(HomeError, match='clip has no effect without combination = "norm-clipping"'):
        task_file(folder, {"clip": 2})
    partitioned(folder, {}, "--clip", 2)
    assert "--clip has no effect without --combination norm-clipping" in caplog.text


def test_founders_agree_on_the_content_of_a_probe_set(folder: Path) -> None:
    (folder / "copy").write_bytes(serialize_samples(PROBE.inputs, PROBE.labels))
    first, copy, other = (
        agreement(folder, tomli_w.dumps(document({"founders": SITES, "probe": path})))
        for path in ("probe.npz", "copy", "sites/north.npz")
    )
    assert (first.hash, first.task) == (copy.hash, copy.task)
    assert first.hash != other.hash


def test_founders_keep_a_copy_of_the_probe_set(folder: Path) -> None:
    probe_set = sites(folder, {"probe": "probe.npz"}).specification.probe_set
    (folder / "probe.npz").unlink()
    for home in load_testnet(folder / "net").homes:
        assert agreement(home.network_file.parent, home.network_file.read_text()).task.files[1:] == (
            serialize_samples(PROBE.inputs, PROBE.labels),
        )
        assert probe_set.hex()[-32:] in home.network_file.read_text()


def test_set_overrides_flags_which_override_the_file(folder: Path) -> None:
    flags = ("--rounds", 5, "--epochs", 3, "--set", "training.epochs=4", "--set", "name=2025", "--election", "stake")
    task = partitioned(folder, {"rounds": 9, "training.epochs": 2, "training.batch_size": 8}, *flags)
    assert attrgetter("rounds", "epochs", "batch_size", "name")(task.specification) == (5, 4, 8, "2025")
    assert task.terms.election is Election.STAKE


def test_a_private_testnet_has_private_defaults_and_enough_budget(tmp_path: Path) -> None:
    task = initialised(tmp_path, "-v", 1, "--epsilon", 8).specification
    assert (task.architecture, task.epochs, task.learning_rate_micro, task.clusters) == ("linear/1x8x8/10", 1, 10**6, 1)
    assert load_configuration(load_testnet(tmp_path / "net").homes[0]).training.epsilon == 8
    assert load_testnet(tmp_path / "net").options.clusters == 1, "reports show the options"


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--set colour=red", "write KEY=VALUE with one of the keys name, "),
        ("--set schema=3", "^bflnode: schema: give a table"),
        ("--set schema={}", "^bflnode: schema: (?!schema:)"),
        ("--set times.valuation=100", "times.valuation is for"),
        ("--set times.approval=100", "includes the 120 s of registration"),
        ("--python python3", "give --recipe"),
        ("--set rho=many", "rho: give a whole number"),
        ("--epsilon 2 --architecture cnn", "needs pretrained weights"),
        ("--epsilon 2 --rule paa --probe-mode aggregator", "would publish raw samples"),
        ("--pay shapley --set validation=missing.npz", "missing.npz does not exist"),
    ],
)
def test_bad_flags_are_refused(tmp_path: Path, flags: str, reason: str) -> None:
    with pytest.raises(HomeError, match=reason):
        initialised(tmp_path, *flags.split())


@pytest.mark.parametrize("entry", [partitioned, sites])
@pytest.mark.parametrize("settings", [{"training.epochs": 0}, {"colour": 1}, {"rule": "paa", "shared": 0.5}])
def test_a_testnet_names_the_task_file_with_the_mistake(folder, entry, settings):
    with pytest.raises(HomeError, match=f"^bflnode: {re.escape(str(folder))}/task.toml"):
        entry(folder, settings)


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--clusters 40", "--clusters: give at most 32"),
        ("--set clusters=40", "clusters: give at most 32"),
        ("--sites sites --clusters 40", "--clusters: give at most 32"),
        ("--sites sites --pay shapley --secure-aggregation", "--pay shapley needs each site's update"),
        ("--sites sites --combination krum --weighting samples", "krum counts .* --weighting samples"),
        ("--sites sites --clip 2", "--clip has no effect without --combination norm-clipping"),
        ("--sites sites --min-clients 20", "min_participants is above the 7 founders and newcomers"),
        ("--secure-aggregation --min-clients 2", "secure aggregation needs .* --min-participants is 2"),
    ],
)
def test_errors_name_what_was_typed_and_no_file(folder, monkeypatch, flags, reason):
    monkeypatch.chdir(folder)
    with pytest.raises(HomeError, match=f"^bflnode: {reason}"):
        initialised(folder, *flags.split())


@pytest.mark.parametrize("command", ["init", "run"])
def test_help_shows_the_common_options_and_names_the_flag_for_the_rest(command: str) -> None:
    own, _, common = run("testnet", command, "--help").stdout.partition("\nCommon options")
    assert "\n  --help-all " in own
    assert len(re.findall(r"(?m)^  -", common)) == 13
    assert "None" not in run("testnet", command, "--help-all").stdout


def test_help_lists_each_flag_under_a_heading() -> None:
    text = run("testnet", "run", "--help-all").stdout
    assert "\nAggregation:\n  --rule " in text
    assert re.search(r"(?s)--clusters.*?x<=(\d+)", text)[1] == "32"
    flags = [flag for flag in map(flag_spelling, setting_schemas()) if flag.startswith("--")]
    assert [flag for flag in flags if text.count(f"\n  {flag} ") + text.count(f"\n  {flag},") != 1] == []


def test_the_reference_has_each_setting_with_its_values_default_and_spellings() -> None:
    reference = Path(__file__).parents[3] / "docs" / "reference"
    page = (reference / "task-file.md").read_text()
    section = page.partition("\n## Settings\n")[2].partition("\n## ")[0]
    rows = {
        key: [cell.strip() for cell in rest.split("|")] for key, rest in re.findall(r"(?m)^\| `(\S+)` \|(.*)", section)
    }
    assert rows.keys() == setting_schemas().keys()
    flags = full_reference().partition("# `bflnode testnet run`")[2].partition("# `bflnode ")[0]
    same, renamed, *_ = page.partition("also exist outside `[task]`")[2].split("\n\n")
    spellings = {key: key for key in re.findall(r"`(\S+?)`", same)}
    for row in renamed.replace("`", "").splitlines()[2:]:
        inside, outside = row.strip("| ").split(" | ")
        spellings.update(zip(inside.split(", "), outside.split(", "), strict=True))
    assert spellings == EXPERIMENT_KEYS
    for key, schema in setting_schemas().items():
        values, default, *_ = rows[key]
        assert flag_spelling(key) in (key, *re.findall(r"--[\w-]+", flags)), key
        if schema.get("default") not in (None, "", []):
            assert json.loads(default.strip("`")) == schema["default"], key
        if "enum" in schema:
            assert re.findall(r"`(.+?)`", values) == schema["enum"], key
        elif "maximum" in schema:
            assert [float(end.replace(",", "")) for end in values.split(" to ")] == [
                schema["minimum"],
                schema["maximum"],
            ], key
