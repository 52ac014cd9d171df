"""The options of `testnet init`, `run` and `up`. Ranges, choices and defaults come from the settings model."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import DEFAULTS_BY_RULE
from bflnode.consensus.chain.specification import MAX_CLUSTERS, PERMILLE
from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.fl.aggregate.registry import STRATEGIES, STRATEGY_HELP
from bflnode.fl.encoders import BUILT_IN
from bflnode.fl.formulas.analysis_registry import analyses_with
from bflnode.fl.models.architectures import ALL_NAMES
from bflnode.node.cli.console.node_config import parse_node_config
from bflnode.node.cli.console.option_groups import OptionGroups
from bflnode.node.cli.console.options import FiniteRange, OwnPath
from bflnode.node.cli.console.recipe_settings import parse_assignment
from bflnode.node.cli.console.sandbox_options import READABLE_HELP, SANDBOX_HELP
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.cli.datasets.tables import EVENT_HELP, REFERENCE_HELP
from bflnode.node.config.home import HomeError
from bflnode.node.config.toml_file import parse_table, read_bytes
from bflnode.node.tasks.task_file import (
    AUTO,
    FOR_TABLES,
    LINEAR_LEARNING_RATE,
    PRIVATE_IMAGES,
    PRIVATE_TEXT,
    PRIVATE_TRAINING,
    TaskSettings,
    flatten,
    nest,
    require_valid_values,
    setting_schemas,
    value_faults,
)
from bflnode.node.testnets.demo import LIVE_VALIDATORS, MAX_DEMO_NODES, MAX_TASKS, as_demo
from bflnode.node.testnets.folder import MAX_PORT, UPDATE_SCALE, TestnetOptions
from bflnode.node.testnets.task import OPTION_FIELDS, SETTING_FLAGS, flag_spelling, option_fields, option_values
from bflnode.node.workers.aggregation.job_planning import choice_name

_DEFAULTS = TestnetOptions()

_DRAFT_OPTIONS = ("time", "exclude", "numeric", "categorical", "regression", "event", "reference")
_SITE_OPTIONS = ("target", "text", "cuts", "unit", "columns", *_DRAFT_OPTIONS)
_LABEL_OPTIONS = ("labels", "image_column")
_PARTITION_OPTIONS = ("dataset", "dataset_path", "alpha", "samples", "edition")

_MISPLACED: Mapping[str, tuple[Sequence[str], str]] = {
    "sites": (
        (*_PARTITION_OPTIONS, *_LABEL_OPTIONS),
        "cannot be used with --sites, which founds a new network with one node and dataset per site",
    ),
    "data": (("samples", "edition"), "needs --dataset, which names the format: --data alone uses all samples"),
    "demo": (
        ("dataset", "dataset_path", "sites", "alpha", "samples", "encoder", "recipe", *_SITE_OPTIONS, *_LABEL_OPTIONS),
        "cannot be used with --demo, which has its own data and model",
    ),
    "dataset": ((*_SITE_OPTIONS, *_LABEL_OPTIONS), "is for your own data: give --data PATH without --dataset"),
}
"""By the source of the data, the options that do not fit it, and the reason."""


class _DataSource(OwnPath):
    """An existing path, or `KIND[:PATH]` as `start --data` takes it."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """The path, or the text of a source that names its kind."""
        from bflnode.fl.loaders.datasets import KINDS
        from bflnode.node.ingest.datasets import FOLDER
        from bflnode.node.ingest.examples import PREFIX

        kind, colon, _ = str(value).partition(":")
        if isinstance(value, str) and value in KINDS:  # `kind_and_place` chooses between the kind and a path
            return value
        if (kind in KINDS or (f"{kind}{colon}" in (f"{FOLDER}:", PREFIX))) and not Path(value).exists():
            return value
        return super().convert(value, param, ctx)


class _ClusterRange(click.IntRange):
    """Accepts one cluster per node, but shows the lower limit that the settings model enforces."""

    def _describe_range(self) -> str:
        return f"{self.min}<=x<={MAX_CLUSTERS}"


def _option(flags: str, name: str, kind: Any, text: str, **extra: Any) -> click.Option:
    """An option for the field `name` of `TestnetOptions`. Of several long flags, the help shows the last."""
    if not isinstance(kind, click.Path) and not extra.get("multiple"):
        extra.setdefault("default", getattr(_DEFAULTS, name, None))
    if isinstance(kind, click.IntRange | click.FloatRange):
        extra["metavar"] = "N" if isinstance(kind, click.IntRange) else "NUMBER"
    option = RenamedOption if flags.startswith("--") else click.Option
    extra.setdefault("show_default", bool(extra.get("default")))
    return option([*flags.split(), name], type=kind, help=text, **extra)


def _setting(key: str, text: str, alias: str = "", **bounds: int) -> click.Option:
    """An option for a task setting; `bounds` replace the model's where the flag has others."""
    schema: dict[str, Any] = setting_schemas()[key] | bounds
    if schema["type"] == "boolean":
        flag = flag_spelling(key)
        return _option(f"{flag}/--no-{flag[2:]}", key, None, text, default=None)
    kind: Any = str
    if "enum" in schema:
        kind = click.Choice(schema["enum"])
    elif "minimum" in schema:
        kind = (click.IntRange if schema["type"] == "integer" else FiniteRange)(schema["minimum"], schema["maximum"])
    default = option_values(_DEFAULTS).get(key)
    return _option(f"{alias} {flag_spelling(key)}", key.rpartition(".")[2], kind, text, default=default)


def _by_rule(field: str) -> str:
    defaults: Mapping[Any, Mapping[str, Any]] = DEFAULTS_BY_RULE
    return ", ".join(f"{own[field] / PERMILLE:g} with {choice_name(rule.name)}" for rule, own in defaults.items())


def option_groups(datasets: Sequence[str], max_nodes: int) -> OptionGroups:
    """The options by heading."""
    return {
        "Network": _network_options(max_nodes),
        "Data: one dataset, partitioned over the nodes": _partition_options(datasets),
        "Data: one dataset per site": [_sites_option()],
        "Columns and labels of --data and --sites": _column_options(),
        "Model: a pretrained encoder, or your own code": _model_options(),
        "Task": _task_options(),
        "Local training and privacy": _training_options(),
        "Secure aggregation": _masking_options(),
        "Statistical analysis": _analysis_options(),
        "Aggregation": _aggregation_options(),
        "Clustering and incentives": _clustering_options(max_nodes),
    }


def live_option_groups() -> OptionGroups:
    """The options of `testnet up`."""
    text = "Number of successive tasks from one requester, on the demo's data. Default: tasks follow without end."
    tasks = click.Option(["--tasks"], type=click.IntRange(2, MAX_TASKS), metavar="N", help=text)
    method = [_rule_option(), _probe_mode_option(), _election_option()]
    return {"Options of a new testnet": [_demo_option(), *method, _faulty_option(), tasks]}


def data_option_groups(max_nodes: int) -> OptionGroups:
    """The options with which `testnet up` creates a testnet from a dataset."""
    nodes = f"Number of nodes. Default: {LIVE_VALIDATORS}, or {_DEFAULTS.validators} with --data."
    return {
        "Size and pay of a new testnet": [
            _option("-v --validators", "validators", click.IntRange(1, max_nodes), nodes, show_default=False),
            _pay_option(),
        ],
        "Options of a new testnet of your data": [
            _data_option(),
            _architecture_option(),
            _encoder_option(),
            *_column_options(),
        ],
    }


def _demo_option() -> click.Option:
    text = (
        f"Use the demo's data with any number of nodes up to {MAX_DEMO_NODES}: each has a few digits, which every "
        "second node sees rotated."
    )
    return click.Option(["--demo"], is_flag=True, help=text)


def _faulty_option() -> click.Option:
    text = f"Number of nodes, the last ones, that multiply their updates or private sums by {UPDATE_SCALE:g}."
    return _option("--faulty", "faulty", click.IntRange(0, MAX_CLIENTS), text)


def _pay_option() -> click.Option:
    return _setting(
        "pay",
        "Reward scheme. bfln: by cluster size. shapley: by contribution (approximate Shapley value) and "
        "reputation; it holds out a validation set, which every node can read after training.",
    )


def _rule_option() -> click.Option:
    return _setting("rule", f"Aggregation strategy. {STRATEGY_HELP}")


def _probe_mode_option() -> click.Option:
    return _setting(
        "probe_mode",
        "Source of the samples for prototypes: a public probe set, or the aggregator's data, "
        "which turns off update screening.",
    )


def _election_option() -> click.Option:
    return _setting(
        "election",
        "How the validator that aggregates a round is elected. cacc: validators take turns, starting with the most "
        "typical member of each cluster (the BFLN paper's packing queue). race: a draw by stake and reputation. stake: "
        "a draw by stake alone. Blocks always use BFT consensus.",
        alias="--consensus",
    )


def _require_latest_edition(_context: click.Context, _option: click.Parameter, edition: int) -> int:
    if edition != LATEST_EDITION:
        cause = "earlier ones can give wrong results" if edition < LATEST_EDITION else "this version knows no later one"
        raise click.BadParameter(f"a new testnet has edition {LATEST_EDITION}, since {cause}: leave out --edition")
    return edition


def _network_options(max_nodes: int) -> list[click.Option]:
    ports = click.IntRange(0, MAX_PORT)
    editions = "Consensus rules version. A new testnet can only have the latest."
    validators = "Number of validators, which also train. --clients N adds nodes that do not validate."
    clients = (
        "Number of further nodes that train and vote in decisions without validating. With --sites: the last N sites "
        "by name."
    )
    return [
        _option("-v --validators", "validators", click.IntRange(1, max_nodes), validators),
        _option("--clients", "clients", click.IntRange(0, MAX_CLIENTS - 1), clients),
        _faulty_option(),
        _option("--base-port", "base_port", ports, "First of the nodes' consecutive ports. Default: free ports."),
        _option("--edition", "edition", int, editions, metavar="N", callback=_require_latest_edition),
    ]


def _partition_options(datasets: Sequence[str]) -> list[click.Option]:
    alpha = (
        "Dirichlet concentration of the label skew: smaller is more non-IID, but 0 gives an IID partition, as --data "
        "does without --dataset."
    )
    dataset = "Public dataset, or the format of --data. It is partitioned by --alpha, with spare shards for guests."
    return [
        _demo_option(),
        _data_option(),
        _option("--dataset", "dataset", click.Choice(datasets), dataset),
        _option("--alpha", "alpha", FiniteRange(min=0), alpha),
        _option("--samples", "samples", click.IntRange(min=0), "Total number of training samples. Default: all."),
    ]


def _data_option() -> click.Option:
    text = "Your table, image folder or .npz. All samples are divided at random among the nodes."
    return _option("--data", "dataset_path", _DataSource(exists=True), text)


def _column_names(text: str) -> tuple[str, ...]:
    from bflnode.fl.tables.draft.draft_options import column_list

    return column_list(text)


def _sites_option() -> click.Option:
    sites = (
        "Folder with one data file or folder per node. The nodes found a network as organisations do, and task "
        "settings have the defaults of network.toml, such as 50 rounds for images without --encoder."
    )
    return _option("--sites", "sites", OwnPath(exists=True, file_okay=False), sites)


def _column_options() -> list[click.Option]:
    labels = "For images in --data: a table with each image's file name and class."
    unit = "Column that identifies the person (the privacy unit), or `none`. Default: one with a name like patient_id."
    cut = "Threshold that divides a numeric target column into classes; repeatable."
    kind = "Treat the target as a number or as classes. Default: decided by its values."
    lists = {
        "columns": "Input columns of a table. Default: all usable ones.",
        "exclude": "Columns that are not inputs, such as other outcomes.",
        "numeric": "Columns to read as numbers.",
        "categorical": "Columns to read as categories.",
    }
    return [
        _option("--target --outcome", "target", str, "Column of a table to predict.", metavar="COLUMN"),
        _option("--text", "text", str, "Column that a text encoder reads from a table.", metavar="COLUMN"),
        _option("--unit", "unit", str, unit, metavar="COLUMN"),
        _option("--cut", "cuts", FiniteRange(), cut, multiple=True),
        _option("--regression/--classification", "regression", None, kind),
        *(_option(f"--{name}", name, _column_names, text, metavar="NAME,NAME") for name, text in lists.items()),
        _option("--labels", "labels", OwnPath(exists=True), labels, metavar="FILE"),
        _option("--image-column", "image_column", str, "The labels table's column of file names.", metavar="COLUMN"),
    ]


def _architecture_option() -> click.Option:
    return _setting(
        "architecture",
        f"Model: {', '.join(ALL_NAMES)}, or an id such as mlp/1x8x8/10. {AUTO}, for your own data: trees without "
        "differential privacy for a large table, gam for other tables, a downloaded encoder for photographs or texts. "
        "Default: linear for tables, where gam is usually more accurate; else a small network.",
    )


def _encoder_option() -> click.Option:
    encoder = (
        f"Frozen pretrained encoder: {', '.join(BUILT_IN)}, a Hugging Face repository or a folder; downloaded if "
        "missing. The nodes train a linear head."
    )
    return _option("--encoder", "encoder", str, encoder, metavar="NAME")


def _model_options() -> list[click.Option]:
    recipe = (
        "Folder with your PyTorch code, Flower app or NVFlare job. Every node approves it and runs it. "
        "Aggregation defaults to FedAvg (paa with one cluster) if the code has its own training loop, and to "
        "prior-rows if it only defines build_model."
    )
    return [
        _encoder_option(),
        _option("--recipe", "recipe", OwnPath(exists=True, file_okay=False), recipe, metavar="FOLDER"),
        _option("--python", "python", str, "Interpreter that runs the recipe. Default: bflnode's.", metavar="PATH"),
        _option(
            "--node-config",
            "node_config",
            str,
            "A setting of every node for the recipe, such as a script's args. Repeatable.",
            multiple=True,
            metavar="KEY=VALUE",
            callback=parse_node_config,
        ),
        _option("--sandbox/--no-sandbox", "sandbox", None, SANDBOX_HELP, default=None),
        _option("--sandbox-read", "readable", OwnPath(exists=True), READABLE_HELP, multiple=True, metavar="PATH"),
    ]


def _task_options() -> list[click.Option]:
    assignment = "Any task-file setting, such as reward=5 or settings.lr=0.1; repeatable. Overrides other options."
    minimum = "Minimum number of clients in a round. Default: more than two thirds of the nodes."
    return [
        _option(
            "--task --task-file",
            "task",
            OwnPath(),
            "Task file with settings; other options override it.",
            metavar="FILE",
        ),
        _option("--set", "assignments", str, assignment, multiple=True, metavar="KEY=VALUE"),
        _setting("rounds", "Number of learning rounds.", maximum=10_000),
        _architecture_option(),
        _option("--initial", "initial", OwnPath(), "Pretrained weights. Default: random weights.", metavar="FILE"),
        _setting("seed", "Random seed for the data partition and the initial weights.", maximum=2**31 - 1),
        _setting("min_participants", minimum, "--min-clients", minimum=0, maximum=MAX_CLIENTS),
        _setting("wait_for_all", "Wait for slow nodes until the deadline of each round."),
        _setting(
            "compression", "int8: nodes send 8-bit updates; the default for models over 10 MB that bflnode trains."
        ),
    ]


def _training_options() -> list[click.Option]:
    return [
        _setting(
            "solver",
            "newton: Newton's method on sums, the default for tables with noise. class-means: a head from sums in "
            "three rounds, the default for encoders with noise. gradient: local gradient steps, which the next three "
            "options also select.",
        ),
        _setting(
            "training.epochs",
            f"Local epochs per round. Default with epsilon: {PRIVATE_TRAINING['epochs']}. Small sites add epochs to "
            "the default, and train any other number exactly.",
        ),
        _setting("training.batch_size", "Batch size of local training without differential privacy."),
        _setting(
            "training.learning_rate",
            f"Learning rate of local training. Default with epsilon: {PRIVATE_TRAINING['learning_rate']} for tables, "
            f"{PRIVATE_TEXT['learning_rate']} for text, {PRIVATE_IMAGES['learning_rate']} otherwise. "
            f"Default without epsilon for a linear model of tables: {LINEAR_LEARNING_RATE}.",
        ),
        _setting(
            "epsilon",
            "Privacy loss of the whole task: nodes add Gaussian noise, and aggregation defaults to one "
            f"global model weighted by samples. Default: {FOR_TABLES['epsilon']} for tables, otherwise 0 (no noise).",
        ),
        _option("--control/--no-control", "control", None, "Also train a local-only baseline at each node."),
    ]


def _masking_options() -> list[click.Option]:
    return [
        _setting("secure_aggregation", "Mask the updates, so that members see only their sum. Needs three nodes."),
        _setting(
            "shared_noise",
            "With Newton's method, gam, class means or a private analysis, each site adds only its share of the noise. "
            "Implies secure aggregation.",
        ),
        _setting("colluders", "Number of colluding nodes that masks and shared noise withstand. Default: 1."),
    ]


def _analysis_options() -> list[click.Option]:
    analysis = (
        "Compute statistics under secure aggregation instead of training a model. Without --epsilon they are exact, "
        "and this gives every site's consent to results without differential privacy."
    )
    curves = " and ".join(sorted(analyses_with("report_times")))
    time = f"Column with the follow-up time, for {curves}; --outcome is then the event."
    return [
        _setting("analysis", analysis),
        _option("--time", "time", str, time, metavar="COLUMN"),
        _option("--event", "event", str, EVENT_HELP, metavar="VALUE"),
        _option("--reference", "reference", str, REFERENCE_HELP, multiple=True, metavar="COLUMN=LEVEL"),
        _setting("site_effects", "Fit an intercept or a baseline hazard for each site. Default: on."),
        _option("--evaluate", "evaluate", OwnPath(), "Model to evaluate on the nodes' test data.", metavar="FILE"),
    ]


def _aggregation_options() -> list[click.Option]:
    mixing = " or ".join(name for name, strategy in STRATEGIES.items() if strategy.mixes_global_model)
    return [
        _rule_option(),
        _setting("combination", "Aggregation function; all except mean are robust aggregation."),
        _setting("weighting", "Client weights in the mean: equal, or by number of samples."),
        _setting("hostile", "Proportion of malicious clients that trimmed mean and Krum assume."),
        _setting("clip", "Norm clipping threshold, as a multiple of the median update norm."),
        _setting(
            "server_step", f"Server learning rate: scales the aggregated update. Default: {_by_rule('step_permille')}."
        ),
        _setting("momentum", f"Look-ahead momentum of the clients. Default: {_by_rule('momentum_permille')}."),
        _setting(
            "shared",
            f"Minimum weight of the global model in each cluster's model under {mixing}; 1 gives one global model. "
            "By default each group of sites keeps its own model. Where it cannot (Shapley pay, prototypes): "
            f"{_by_rule('shared_permille')}; 1 with robust aggregation.",
        ),
    ]


def _clustering_options(max_nodes: int) -> list[click.Option]:
    defaults: Mapping[Any, Mapping[str, Any]] = DEFAULTS_BY_RULE
    metrics = (f"{choice_name(own['similarity'].name)} with {choice_name(rule.name)}" for rule, own in defaults.items())
    return [
        _option(
            "--clusters",
            "clusters",
            _ClusterRange(1, max_nodes),
            "Fixed number of client clusters. By default the data chooses it under prior-rows, and paa has 2.",
            show_default=False,
        ),
        _setting(
            "similarity",
            "Similarity metric for clustering: correlation of prototypes (mean embeddings) or of model updates. "
            f"Default: {', '.join(metrics)}; updates for linear models.",
        ),
        _probe_mode_option(),
        _setting("psi", "Number of probe samples per round for computing prototypes."),
        _pay_option(),
        _election_option(),
    ]


def parse_options(values: Mapping[str, Any], *, is_demo: bool = False) -> TestnetOptions:
    """The testnet that the current command's grouped options ask for; `is_demo` adds the demo's defaults.

    Raises:
        click.UsageError: an option does not fit the source of the data.
        HomeError: the task file cannot be read, or a flag has a value that no task can have.
    """
    from bflnode.fl.loaders.datasets import KINDS
    from bflnode.node.tasks.publish import with_absolute_paths
    from bflnode.node.testnets.demo import with_demo_defaults

    context = click.get_current_context()
    given: dict[str, Any] = {
        name: str(value.absolute()) if isinstance(value, Path) else list(value) if isinstance(value, tuple) else value
        for name, value in values.items()
        if context.get_parameter_source(name) is not ParameterSource.DEFAULT and value != ""
    }
    if "readable" in given:
        given["readable"] = [str(path.absolute()) for path in given["readable"]]
        given.setdefault("sandbox", True)
    if wants_demo := given.pop("demo", False):
        _refuse_misplaced(given, "demo")
    if "dataset_path" in given and not given.keys() & {"dataset", "sites"}:
        given |= _data_fields(given.pop("dataset_path"), given.get("alpha", 0.0))
    elif given.get("dataset_path") in KINDS:  # --dataset names the kind, so this is a path
        given["dataset_path"] = str(Path(given["dataset_path"]).absolute())
    source = next((key for key in ("sites", "data") if key in given), "dataset")
    is_founded = source != "dataset"
    if source == "sites" and "validators" in given:
        _check_site_count(given.pop("validators"), given.get("clients"), Path(given["sites"]))
    _refuse_misplaced(given, source)
    flags = {
        key: given.pop(name) for key in (*OPTION_FIELDS, *SETTING_FLAGS) if (name := key.rpartition(".")[2]) in given
    }
    if flags.get("min_participants") == 0:
        del flags["min_participants"]
    given["drafting"] = {name: given.pop(name) for name in _DRAFT_OPTIONS if name in given}
    assigned = with_absolute_paths(dict(map(parse_assignment, given.pop("assignments", ()))), Path())
    checked = {key: flags[key] for key in flags if key not in assigned}
    if is_founded and checked.get("architecture") == AUTO:
        del checked["architecture"]
    for key, fault in value_faults(TaskSettings, checked):
        raise HomeError(f"{flag_spelling(key)}: {fault}")
    typed = flags | assigned
    from_file = _read_task(Path(given.pop("task")), typed, is_founded) if "task" in given else {}
    given |= {key: typed[key] for key in ("encoder", "recipe") if key in typed}
    if wants_demo:
        _refuse_misplaced(from_file | typed, "demo")
    has_head_rounds = "encoder" in given and "rounds" in flags  # they select DP-SGD even if they equal the default
    fixes_clusters = flags.get("clusters") == _DEFAULTS.clusters  # without the flag, the data chooses their number
    if is_founded or from_file or assigned or flags.keys() & SETTING_FLAGS or has_head_rounds or fixes_clusters:
        options = TestnetOptions(**given, agreed=nest(from_file | typed))
    else:
        options = TestnetOptions(**given, **option_fields(flags))
    stated = {*given, *from_file, *typed} - {"drafting"}
    if wants_demo or is_demo:
        options = as_demo(options) if wants_demo else with_demo_defaults(options, stated)
    return options


def _refuse_misplaced(given: Mapping[str, Any], source: str) -> None:
    misplaced, reason = _MISPLACED[source]
    for option in click.get_current_context().command.params:
        if option.name in given and option.name in misplaced:
            raise click.UsageError(f"{option.opts[-1]} {reason}.")


def _data_fields(source: str, alpha: float) -> dict[str, Any]:
    """The fields for `--data` without `--dataset`. A public dataset's kind stands for that option."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.ingest.datasets import FOLDER, IMAGES, TABLE, kind_and_place, kind_of

    try:
        kind, path = kind_and_place(source)
    except DatasetError as error:
        raise HomeError(f"--data: {error}") from error
    if kind == FOLDER:
        raise HomeError(f"only a recipe can read {source}, so it cannot be divided: give --sites a folder per node")
    if path is None or kind not in (TABLE, IMAGES, "npz"):
        if kind == TABLE:
            raise HomeError("--data: a table needs a path: give its file")
        return {"dataset": kind, "dataset_path": "" if path is None else str(path.absolute())}
    path = path.resolve() if path.name in ("", "..") else path.absolute()  # a link's own name may give the format
    return {"data": f"{kind}:" * (kind != kind_of(path)) + str(path), "alpha": alpha}


def _check_site_count(validators: int, clients: int | None, folder: Path) -> None:
    """Each site is one node, so -v is redundant and must agree with the folder."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.node.membership.founding.sites import sites_in

    if clients is None:
        raise click.UsageError(
            "--validators cannot be used with --sites alone, which makes every site a validator: add --clients N."
        )
    try:
        count = len(sites_in(folder))
    except DatasetError as error:
        raise HomeError(str(error)) from error
    if validators + clients != count:
        raise click.UsageError(f"-v and --clients must add up to the {count} sites in {folder}: leave out -v.")


def _read_task(path: Path, typed: Mapping[str, Any], is_founded: bool) -> dict[str, Any]:
    from bflnode.node.membership.founding.network_file import NetworkFile
    from bflnode.node.tasks.publish import with_absolute_paths
    from bflnode.node.tasks.schema_file import with_inline_schema

    table = with_inline_schema(parse_table(read_bytes(path, "task"), path), path.parent)
    require_valid_values(NetworkFile if is_founded else TaskSettings, table, path, overridden=typed)
    return flatten(with_absolute_paths(table, path.parent))
