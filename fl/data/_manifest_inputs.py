"""Manifests without the parts that come with an input record, as datasets and tasks are compared with them."""

from dataclasses import replace

from .manifest import RecipeSpec, TaskManifest


def without_record(spec: RecipeSpec) -> RecipeSpec:
    """A recipe's description without `inputs` and `loop.has_probabilities`."""
    return replace(spec, inputs=None, loop=spec.loop and replace(spec.loop, has_probabilities=False))


def without_inputs(manifest: TaskManifest) -> TaskManifest:
    """Likewise for a whole manifest."""
    return replace(manifest, inputs=None, recipe=manifest.recipe and without_record(manifest.recipe))
