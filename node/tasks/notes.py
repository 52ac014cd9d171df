"""Warnings and next steps for people who publish or agree to a task."""

from collections.abc import Iterator

from bflnode.consensus.economy.terms import NO_BLOB, Terms, is_valued_by_recipe
from bflnode.consensus.specification import TaskSpecification
from bflnode.fl.manifest import RecipeSpec, TaskManifest

from .builder import noise_warning
from .task_file import MILLI


def privacy_note(terms: Terms | None, manifest: TaskManifest) -> str:
    """Says that an encoder or recipe task has no differential privacy; empty for other tasks."""
    if manifest.recipe is not None:
        return "no differential privacy, which a node cannot enforce in a recipe"
    if manifest.preprocessing.encoder is not None and not (terms and terms.epsilon_milli):
        return "no differential privacy, so models can reveal training samples; set epsilon to train with DP-SGD"
    return ""


def approval_command(recipe: RecipeSpec, use: str) -> str:
    """The command that approves exactly this recipe; `use` is an option such as `--validate`."""
    return f"bflnode recipe add FOLDER {use} --hash {recipe.digest[:32]}"


def task_notes(specification: TaskSpecification, terms: Terms | None, manifest: TaskManifest) -> Iterator[str]:
    """The risks that follow from the task's kind of model, a sentence each."""
    if warning := noise_warning(terms.epsilon_milli / MILLI if terms else 0, specification.classes):
        yield f"Warning: {warning}."
    elif terms and terms.epsilon_milli and manifest.preprocessing.encoder is not None:
        yield "At sites with only a few hundred samples, the noise can make the model worse than a local-only baseline."
    if terms and terms.epsilon_milli and manifest.class_names:
        yield "The class names are public, outside the privacy guarantee: do not derive them from private records."
    has_samples = {specification.probe_set, specification.validation_set} != {NO_BLOB}
    if manifest.preprocessing.encoder is not None and has_samples:
        yield (
            "Probe and validation samples are published as embeddings. Embeddings can be inverted to recover much of "
            "the text or image: use only samples that all members may see."
        )
    if manifest.recipe is not None and is_valued_by_recipe(specification, terms):
        centre = " and one of its computing centres" if terms and terms.centres else ""
        yield (
            f"The task is accepted only if validators with more than two thirds of the stake{centre} have run "
            f"`{approval_command(manifest.recipe, '--validate')}`; otherwise its escrow is refunded."
        )


def participation_notes(manifest: TaskManifest) -> Iterator[str]:
    """The step that data owners must take before they can join a published task."""
    if manifest.recipe is not None:
        command = approval_command(manifest.recipe, "--data NAME")
        yield f"The recipe's code is not published: send its folder to the data owners, who run `{command}`."
    elif manifest.preprocessing:
        encoder = manifest.preprocessing.encoder
        fetch = f"install {encoder.name} with `bflnode encoder fetch`, and " if encoder else ""
        yield f"Data owners {fetch}prepare their data with `bflnode data add NAME SOURCE --task TASK`."
