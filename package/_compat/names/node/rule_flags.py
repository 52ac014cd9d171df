"""The released functions that take single flags of the consensus rules."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.edition import Rules, rules_of
from bflnode.fl.data.manifest import ANY_VERSION
from bflnode.fl.support.progress import Progress, silent
from bflnode.node.founding.network_file import NetworkFile, founding_task
from bflnode.node.tasks.assembly import resolve_settings
from bflnode.node.tasks.builder import Spelling, toml_spelling
from bflnode.node.tasks.publish import Draft, build_draft
from bflnode.node.tasks.recipe_task import RecipeSite
from bflnode.node.tasks.task_file import TaskSettings
from bflnode.node.tasks.venues import FOUNDING, Venue


def resolve(
    settings: TaskSettings,
    venue: Venue,
    has_sums: bool,
    spell: Spelling = toml_spelling,
    *,
    has_class_means: bool = False,
) -> TaskSettings:
    """See `resolve_settings`."""
    return resolve_settings(settings, venue, _rules(has_sums, has_class_means), spell)


def draft(
    order: TaskSettings,
    folder: Path,
    progress: Progress = silent,
    *,
    has_manifests: bool = False,
    python: str = "",
    recipe_data: Path | None = None,
    has_sums: bool = False,
    has_class_means: bool = False,
    input_version: int = ANY_VERSION,
    node_config: Mapping[str, object] | None = None,
    validators: int = 0,
) -> Draft:
    """See `build_draft`."""
    rules, site = _rules(has_sums, has_class_means, has_manifests), RecipeSite(python, recipe_data, node_config or {})
    return build_draft(order, folder, rules, progress, site=site, input_version=input_version, validators=validators)


def first_task(
    network: NetworkFile,
    folder: Path,
    participants: int = 1,
    seed: int = 1,
    *,
    has_sums: bool = False,
    has_class_means: bool = False,
    venue: Venue = FOUNDING,
) -> Draft:
    """See `founding_task`."""
    return founding_task(network, folder, _rules(has_sums, has_class_means), participants, seed, venue=venue)


def _rules(has_sums: bool, has_class_means: bool, has_manifests: bool = False) -> Rules:
    return replace(rules_of(5), has_sums=has_sums, has_class_means=has_class_means, has_manifests=has_manifests)
