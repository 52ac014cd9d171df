"""The decision of `--architecture auto`: a pure function of facts about the data and of the user's own settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.images.folder import MODEL_SIDE
from bflnode.fl.models.forest import TREES
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError
from bflnode.node.membership.founding.sites import model_settings
from bflnode.node.models.next_step import tree_depth, trees_obstacle
from bflnode.node.task_profile import can_scale_sums
from bflnode.node.tasks.assembly import resolve_settings
from bflnode.node.tasks.builder import with_default_participants
from bflnode.node.tasks.default_model import with_table_model
from bflnode.node.tasks.entry_points import TRIAL
from bflnode.node.tasks.sums import method_of
from bflnode.node.tasks.task_file import flatten, nest
from bflnode.node.testnets.faulty_nodes import unscalable_text
from bflnode.node.testnets.task import flag_spelling

MIN_TREE_ROWS = 5_000
"""The lower end of the table sizes at which trees were measured against the default."""

TREE_ROUNDS, TREE_LEARNING_RATE = 70, 0.25
"""Tuned on the scorecard's large tables."""

MIN_TREE_DEPTH, MAX_TREE_DEPTH = 4, 6
"""The depths that the scorecard has measured. A table gets the greatest one whose histograms fit a site's vector."""

IMAGE_ENCODER, TEXT_ENCODER = "resnet18", "minilm"

MODEL_KEYS = ("architecture", "recipe", "initial", "analysis", "analyses", "evaluate")
"""Settings that leave no model to choose."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFacts:
    """The properties of a trial's data that decide its model.

    Attributes:
        sites: the number of sites that train.
        rows: the rows with an outcome in all sites' tables together; 0 for other data.
        schema: the table's schema, as drafted for trees; None if free text is its only input.
        text_columns: the table's columns of free text, the one with the most text first.
        image_side: the longer side of a typical image file, in pixels; 0 for other data.
        faulty: the number of sites that `--faulty` makes send oversized model updates.
    """

    sites: int
    rows: int = 0
    schema: Schema | None = None
    text_columns: tuple[str, ...] = ()
    image_side: int = 0
    faulty: int = 0


@dataclass(frozen=True, slots=True)
class ModelChoice:
    """A model for a trial.

    Attributes:
        reason: a clause that justifies the model, or names the obstacle to a better one.
        settings: the task settings to add to the user's, by dotted key; empty for the default model.
        overridden: the further settings that would have been added, had the user not given other values.
    """

    reason: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    overridden: Mapping[str, Any] = field(default_factory=dict)


def choose_model(facts: DataFacts, stated: Mapping[str, Any]) -> ModelChoice:
    """Trees for a large table, an encoder for photographs or texts, and otherwise the default.

    Args:
        facts: the properties of the data.
        stated: the user's settings as in a task file, without `architecture = "auto"`. They always win.
    """
    given = flatten(stated)
    if key := next((key for key in MODEL_KEYS if given.get(key)), ""):
        return ModelChoice(f"your setting `{key}` decides the model")
    if text := _text_column(facts, given):
        reason = "--text names a column" if given.get("text") else f"column {text!r} has free text"
        return _if_allowed("a text encoder", reason, {"encoder": TEXT_ENCODER, "text": text}, facts, given)
    if given.get("encoder"):
        return ModelChoice("your setting `encoder` decides the model")
    if facts.schema is not None:
        return _trees(facts, facts.schema, given)
    if facts.image_side > MODEL_SIDE:
        reason = f"the images are larger than {MODEL_SIDE}x{MODEL_SIDE} pixels"
        return _if_allowed("a pretrained encoder", reason, {"encoder": IMAGE_ENCODER}, facts, given)
    return ModelChoice(f"it takes an encoder only for image files of over {MODEL_SIDE}x{MODEL_SIDE} pixels")


def settings_conflict(settings: Mapping[str, Any], sites: int, faulty: int = 0) -> str:
    """The error that a trial with these settings, by dotted key, would end with; empty if they work together."""
    try:
        parsed = with_default_participants(model_settings(nest(settings), flag_spelling), sites)
        resolved = resolve_settings(parsed, TRIAL, flag_spelling)
    except HomeError as error:
        return str(error)
    if not faulty or resolved.trains_locally:
        return ""
    if not can_scale_sums(method_of(resolved), is_private=bool(resolved.epsilon), shares_noise=resolved.shared_noise):
        return unscalable_text(grows_trees=resolved.grows_trees, shares_noise=resolved.shared_noise)
    return ""


def _text_column(facts: DataFacts, given: Mapping[str, Any]) -> str:
    """An encoder reads one column, so other usable columns rule it out unless the user asks for it."""
    known = built_in(given.get("encoder", ""))
    if known is not None and known.spec.modality != "text":
        return ""
    is_wanted = facts.schema is None or given.get("encoder")
    return str(given.get("text") or (facts.text_columns[0] if facts.text_columns and is_wanted else ""))


def default_table_model(facts: DataFacts, stated: Mapping[str, Any]) -> str:
    """The architecture that a trial on a table gets without `auto`."""
    try:
        settings = model_settings({**stated, "schema": facts.schema}, flag_spelling)
    except HomeError:  # the trial reports it
        return "linear"
    return with_table_model(with_default_participants(settings, facts.sites), TRIAL, facts.rows).architecture


def _trees(facts: DataFacts, schema: Schema, given: Mapping[str, Any]) -> ModelChoice:
    is_large = facts.rows >= MIN_TREE_ROWS
    if not is_large and "depth" not in given:
        return ModelChoice(
            f"it takes trees from {MIN_TREE_ROWS:,} rows on, and the data has {facts.rows:,} with an outcome"
        )
    depth = tree_depth(schema, MAX_TREE_DEPTH)
    obstacle = trees_obstacle(facts.sites, len(schema.class_names), schema)
    if given.get("epsilon"):
        obstacle = f"--epsilon {given['epsilon']:g} asks for differential privacy, which they lack"
    elif given.get("pay") == "shapley":
        obstacle = "Shapley pay cannot value their masked sums"
    elif not obstacle and depth < MIN_TREE_DEPTH and "depth" not in given:
        obstacle = (
            f"so many columns and classes allow only depth {depth}, which has not been measured; "
            f"--set depth={depth} takes them anyway"
        )
    if obstacle:
        return ModelChoice(f"it passed over boosted trees: {obstacle}")
    reason = f"the data has {facts.rows:,} rows with an outcome" if is_large else "only trees have a depth"
    wanted = {
        "architecture": TREES,
        "rounds": TREE_ROUNDS,
        "depth": depth,
        "training.learning_rate": TREE_LEARNING_RATE,
    }
    return _if_allowed("boosted trees", reason, wanted, facts, {"schema": schema, **given})


def _if_allowed(
    model: str, reason: str, wanted: Mapping[str, Any], facts: DataFacts, given: Mapping[str, Any]
) -> ModelChoice:
    added = {key: value for key, value in wanted.items() if not given.get(key)}
    if conflict := settings_conflict({**given, **added}, facts.sites, facts.faulty):
        return ModelChoice(f"it passed over {model}: {conflict}")
    overridden = {key: value for key, value in wanted.items() if key not in added and given[key] != value}
    return ModelChoice(reason, added, overridden)
