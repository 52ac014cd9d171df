"""Replaces the architecture `auto` in a trial's options by ordinary settings, and announces the choice."""

import logging
import shlex
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from bflnode.fl.data.samples import DatasetError
from bflnode.fl.encoders import BUILT_IN, EncoderError, load_encoder
from bflnode.fl.encoders.checkpoint import require_packages
from bflnode.fl.images.folder import MODEL_SIDE
from bflnode.fl.models.architectures import MAX_SIDE
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.gam import GAM
from bflnode.fl.support.progress import Progress
from bflnode.fl.tables.schemas.schema_text import schema_beside, toml_value
from bflnode.node.config.home import HomeError, expanded
from bflnode.node.ingest.datasets import TABLE
from bflnode.node.membership.founding.sites import NETWORK_FILE, Site, sites_in, stated_settings
from bflnode.node.support.formatting import printable
from bflnode.node.tasks.task_file import AUTO, FOR_TABLES, flatten, nest
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.models import fetch_if_missing
from bflnode.node.testnets.one_dataset import data_place, usable_schema_beside
from bflnode.node.testnets.sites import wish_of

from .choice import MODEL_KEYS, DataFacts, ModelChoice, choose_model, default_table_model
from .command import trial_command
from .facts import read_facts

_log = logging.getLogger(__name__)

TREES_PRICE = "Trees have no differential privacy: members can read single rows in their histograms."

TABLE_KEYS = ("schema", "columns", "outcome", "event", "target")
"""The settings that define a table's inputs and target."""

DOWNLOAD_MB = {"dinov2-small": 88, "resnet18": 47, "minilm": 91}


def with_chosen_model(options: TestnetOptions, progress: Progress) -> TestnetOptions:
    """Resolve `auto` in options with `data` or `sites`. Without `auto`, only say what it would do differently.

    Raises:
        HomeError, DatasetError: with `auto`, the data cannot be read or the chosen encoder is not available.
    """
    is_auto = AUTO in (options.agreed.get("architecture"), options.architecture)
    plain = with_settings(options, {}) if is_auto else options
    stated = stated_settings(expanded(plain.sites), wish_of(plain)) if plain.sites else dict(plain.agreed)
    if not is_auto and (stated.get("encoder") or stated.get("text")):
        return options
    try:
        facts = _facts(plain, stated, progress)
    except DatasetError, HomeError:
        if is_auto:
            raise
        return options  # the trial's own reading reports it
    if facts is None:
        return plain
    if facts.rows:  # the facts already reflect these settings
        stated = {key: stated[key] for key in stated if key not in TABLE_KEYS}
    options = replace(options, rows=facts.rows)
    choice = choose_model(replace(facts, faulty=options.faulty), stated)
    if not is_auto:
        if choice.settings:
            _log.warning("%s", printable(_hint(choice, facts, stated)))
        return replace(options, auto_settings=choice.settings)
    if facts.text_columns and facts.schema is None and not (choice.settings or stated.get("encoder")):
        raise HomeError(f"--architecture auto has no model for these texts, because {choice.reason}")
    for line in _announcement(choice, facts, stated):
        _log.warning("%s", printable(line))
    chosen = with_settings(options, choice.settings)
    if "encoder" in choice.settings:
        _require_encoder(chosen, plain)
    return chosen


def with_settings(options: TestnetOptions, chosen: Mapping[str, Any]) -> TestnetOptions:
    """The options with `ModelChoice.settings` in place of `auto`."""
    agreed = {key: value for key, value in flatten(options.agreed).items() if (key, value) != ("architecture", AUTO)}
    drafting = dict(options.drafting)
    if "text" in chosen:  # --columns, --exclude and --classification have served, and no schema is drafted
        agreed.pop("columns", None)
        drafting = {key: value for key, value in drafting.items() if key != "exclude" and value is not False}
    return replace(
        options,
        architecture="",
        agreed=nest({**agreed, **chosen}),
        drafting=drafting,
        encoder=chosen.get("encoder", options.encoder),
        is_auto=True,
        auto_settings=chosen,
    )


def download_text(encoder: str) -> str:
    """The price of a built-in encoder."""
    return f"It needs the `encoders` extra and one download of {DOWNLOAD_MB[encoder]} MB from the Hugging Face Hub."


def _facts(options: TestnetOptions, stated: Mapping[str, Any], progress: Progress) -> DataFacts | None:
    """None for a table without an outcome, which the trial refuses with the candidates."""
    datasets = sites_in(expanded(options.sites)) if options.sites else (Site("", *data_place(options.data)),)
    sites, wish = len(datasets) if options.sites else options.nodes, wish_of(options)
    if any(stated.get(key) for key in (*MODEL_KEYS, "text")):
        return DataFacts(sites=sites)
    if datasets[0].kind == TABLE and "schema" not in stated:
        file = expanded(options.sites) / NETWORK_FILE
        schema = schema_beside(file) if options.sites else usable_schema_beside(datasets[0].path, wish)
        if schema is not None and not stated.get("encoder"):
            stated = {**stated, "schema": schema}
        elif not wish.target:
            return None
    return read_facts(datasets, sites, replace(wish, settings=stated), progress)


def _model_text(choice: ModelChoice, stated: Mapping[str, Any]) -> str:
    """The model, the reason for it, and its price."""
    if "architecture" in choice.settings:
        return f"boosted trees, because {choice.reason}. {TREES_PRICE}"
    encoder = choice.settings.get("encoder")
    text = f"the pretrained encoder {encoder or stated['encoder']}, because {choice.reason}."
    return f"{text} {download_text(encoder)}" if encoder else text


def _table_model_text(facts: DataFacts, stated: Mapping[str, Any]) -> str:
    return "additive model gam" if default_table_model(facts, stated) == GAM else "linear model"


def _hint(choice: ModelChoice, facts: DataFacts, stated: Mapping[str, Any]) -> str:
    present = "" if facts.schema is None else f"This trial fits the {_table_model_text(facts, stated)}. "
    if facts.image_side:
        condition = " if their sizes differ" * (facts.image_side <= MAX_SIDE)
        present = f"This trial learns from scratch, and shrinks the images to {MODEL_SIDE}x{MODEL_SIDE}{condition}. "
    return f"{present}--architecture auto would choose {_model_text(choice, stated)}"


def _announcement(choice: ModelChoice, facts: DataFacts, stated: Mapping[str, Any]) -> list[str]:
    settings = {**flatten(stated), **choice.settings}
    is_decided = any(stated.get(key) for key in (*MODEL_KEYS, "encoder"))
    if is_decided and not choice.settings:
        return [f"--architecture auto changes nothing, because {choice.reason}."]
    is_table = facts.schema is not None and not settings.get("encoder")
    default = f"the default {_table_model_text(facts, stated) if is_table else 'model'}, because {choice.reason}."
    lines = [f"--architecture auto chose {_model_text(choice, stated) if choice.settings else default}"]
    if choice.settings.get("architecture") == TREES:
        lines[0] += " The private alternative is --architecture gam."
    else:
        epsilon = settings.get("epsilon", FOR_TABLES["epsilon"] if is_table else 0)
        privacy = f"differential privacy with epsilon {epsilon}" if epsilon else "no differential privacy"
        lines[0] += f" The task has {privacy}."
    if choice.overridden:
        lines.append(f"Your settings replace its {_spelled(choice.overridden)}.")
    if unused := [name for name in facts.text_columns if name != settings.get("text")]:
        names, option = ", ".join(map(repr, unused)), shlex.join(["--text", unused[0]])
        lines.append(f"The free text in {names} is not used: {option} learns from that column alone.")
    return lines


def _spelled(settings: Mapping[str, Any]) -> str:
    return ", ".join(f"`{key} = {toml_value(value)}`" for key, value in settings.items())


def _require_encoder(chosen: TestnetOptions, plain: TestnetOptions) -> None:
    spec = BUILT_IN[chosen.encoder].spec
    try:
        if spec.name != "resnet18":  # before a download that would be in vain
            require_packages("transformers")
        fetch_if_missing(chosen)
        load_encoder(spec)
    except EncoderError as error:
        without = f"To train without an encoder, run `{trial_command(plain)}`, with your --keep if you gave one"
        if spec.modality == "text":
            without = "No built-in model learns from text without an encoder"
        raise EncoderError(f"{error}. {without}") from error
