"""Translates a testnet's options into task settings, and refuses those that a testnet cannot run."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from bflnode.consensus.codec.types import MAX_CLIENTS
from bflnode.node.support.setting_fields import fields_in
from bflnode.node.tasks.entry_points import TESTNET
from bflnode.node.tasks.task_file import TaskSettings, flatten, merge_settings, nest, parse_settings
from bflnode.node.workers.aggregation.job_planning import choice_name

from .folder import TestnetOptions

_STORED = fields_in("specification")
"""`TestnetOptions` has the units of a specification, and mostly its field names."""

OPTION_FIELDS: Mapping[str, str] = {
    **{key: key for key in ("rounds", "architecture", "initial", "seed", "rule", "clusters", "combination")},
    **{key: key for key in ("weighting", "similarity", "probe_mode", "psi", "pay")},
    **{key: _STORED[key][0] for key in ("hostile", "clip", "momentum", "shared", "server_step")},
    "min_participants": "min_clients",
    "election": "consensus",
    **{key: field for key, (field, _) in _STORED.items() if key.startswith("training.")},
}
"""The field of `TestnetOptions` for each setting that has one. The list is closed: `agreed` takes any setting."""

_SCALES = {key: scale for key, (_, scale) in _STORED.items() if scale != 1 and key in OPTION_FIELDS}

SETTING_FLAGS = (
    *("epsilon", "encoder", "text", "recipe", "solver", "wait_for_all", "compression"),
    *("secure_aggregation", "colluders", "shared_noise", "analysis", "columns", "site_effects", "evaluate"),
)
"""Further settings that have a flag. They change other defaults, so they are passed in `agreed`."""

REPEATING_BATCH_SIZE = 32
"""Half of a planted site's samples. Repeated tasks share their data and initial model, and differ only in the order of
samples. With one batch per epoch that order has no effect, and every task would give the same figures."""


def flag_spelling(key: str, value: str = "") -> str:
    """The `Spelling` of the command line."""
    if key not in OPTION_FIELDS and key not in (*SETTING_FLAGS, "target"):
        return f"--set {key}={value}" if value else key
    name = "outcome" if key == "target" else key.rpartition(".")[2].replace("_", "-")
    return f"--{name} {value}".rstrip()


def option_values(options: TestnetOptions) -> dict[str, Any]:
    """The settings in the fields of `options`, by dotted key."""
    values = {key: getattr(options, field) for key, field in OPTION_FIELDS.items()}
    return values | {key: values[key] / scale for key, scale in _SCALES.items() if values[key] is not None}


def option_fields(values: Mapping[str, Any]) -> dict[str, Any]:
    """The inverse of `option_values`; settings without a field are left out."""
    scaled = {**values, **{key: round(values[key] * scale) for key, scale in _SCALES.items() if key in values}}
    return {field: scaled[key] for key, field in OPTION_FIELDS.items() if key in values}


def task_settings(options: TestnetOptions) -> TaskSettings:
    """The settings of a testnet that partitions one dataset. An empty architecture is still to be chosen by the data.

    Raises:
        HomeError: a setting is invalid, or cannot work here.
    """
    from bflnode.node.tasks.assembly import resolve_settings
    from bflnode.node.tasks.builder import TaskSettingsError, default_minimum
    from bflnode.node.tasks.evaluation import with_model_description

    if options.clients and options.nodes > MAX_CLIENTS:
        raise TaskSettingsError(f"a task has at most {MAX_CLIENTS} sites, not {options.nodes}: lower --clients")
    if options.repeats and not has_chosen(options, "training.batch_size"):
        options = replace(options, batch_size=REPEATING_BATCH_SIZE)
    defaults = option_values(TestnetOptions())
    changed = nest({key: value for key, value in option_values(options).items() if value != defaults[key]})
    own = {
        "name": options.dataset[:64],
        "architecture": "",
        "rounds": options.rounds,
        "participants": min(options.nodes, MAX_CLIENTS),
    }
    if 0 < options.faulty < options.nodes:  # rounds go on once the faulty nodes are barred
        own["min_participants"] = min(default_minimum(options.nodes), options.nodes - options.faulty)
    base = nest({**TESTNET.defaults, **own})
    settings = parse_settings(merge_settings(base | changed, with_model_description(options.agreed)))
    if not has_chosen(options, "rounds") and settings.encoder:
        settings = settings.with_default("rounds")  # class means have their own number
    needed = max(settings.min_participants or 0, settings.participants)
    if needed > options.nodes:
        raise TaskSettingsError(
            f"a round needs {needed} clients but there are {options.nodes} nodes: "
            "lower --min-participants or participants, or raise -v"
        )
    return resolve_settings(settings, TESTNET, flag_spelling)


def has_chosen(options: TestnetOptions, key: str) -> bool:
    """Whether the options state a setting, as opposed to leaving it at the testnet's default."""
    return key in flatten(options.agreed) or option_values(options).get(key) != option_values(TestnetOptions()).get(key)


def effective_options(options: TestnetOptions, settings: TaskSettings) -> TestnetOptions:
    """The options with the values that follow from `agreed` in their fields, which reports show."""
    from bflnode.node.tasks.builder import adapts_clusters, aggregation_fields

    if not options.agreed:
        return options
    fields = aggregation_fields(settings)
    clusters = options.clusters if adapts_clusters(settings) else fields["clusters"]
    resolved = {"clusters": clusters, "weighting": choice_name(fields["weighting"].name)}
    return replace(options, **option_fields(flatten(settings.model_dump(exclude_none=True)) | resolved))
