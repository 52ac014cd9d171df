"""The input record of a task that is being published: the part that may be public, and the notes that show it."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from bflnode.consensus.chain.terms import Terms
from bflnode.fl.data._input_record import ARRAYS, PREPARED, InputRecord
from bflnode.fl.data.dataset_inputs import with_scaling, without_statistics
from bflnode.fl.data.manifest import RecipeSpec, TaskManifest
from bflnode.fl.data.samples import stored_form
from bflnode.fl.recipes import RecipeConfig, RecipeError
from bflnode.fl.recipes.check_steps import TIME_LIMIT_S, check_device
from bflnode.fl.recipes.input_call import find_inputs
from bflnode.fl.recipes.learner import RecipeLearner
from bflnode.node.ingest.datasets import summary

MIN_PERSONS = 10
"""A mean of fewer persons' samples says too much about each."""

_NOT_RECORDED = (
    "The task records no transform, so saved global models will need tensors that you have prepared. To record one, "
    "publish with data whose test split load_data can read (--recipe-data, or `data` in Python)."
)


def with_found_inputs(learner: RecipeLearner, data: Path, config: RecipeConfig) -> RecipeSpec:
    """The learner's description with the record of the requester's data, if the recipe can read that."""
    spec = learner.spec
    if (module := spec.module or spec.loop) is None:
        return spec
    config = replace(config, timeout_s=TIME_LIMIT_S, device="cpu")
    try:
        if spec.module is not None:
            found = find_inputs(learner, data, config, is_public=True)
        else:
            with check_device(learner.installation) as device:  # its `evaluate` may need a GPU
                found = find_inputs(learner, data, replace(config, device=device), is_public=True)
    except RecipeError:  # a limit of this machine
        return spec
    if (record := found.record) is None:
        return spec
    if (found.samples or 0 if module.loads_data else summary(data).units) < MIN_PERSONS:
        record = _without_mean(record)
    loop = spec.loop and replace(spec.loop, has_probabilities=found.has_probabilities and bool(spec.loop.scores))
    return replace(spec, inputs=record, loop=loop)


def built_in_record(dataset: Path) -> InputRecord | None:
    """The record of a dataset for a built-in network; None if a program did not give it. Raises `DatasetError`."""
    form = stored_form(dataset)
    return None if form is None or form.inputs is None else with_scaling(form.inputs, scales_bytes=True)


def public_built_in_record(dataset: Path, *, may_publish: bool) -> InputRecord | None:
    """`built_in_record` for a manifest; None for plain pixels, which a task without one implies.

    `may_publish` says whether the dataset's policy allows outputs without noise.
    """
    record = built_in_record(dataset)
    if record is None or (record.kind == ARRAYS and record.is_scaled):
        return None
    if not may_publish:
        return without_statistics(record)
    return record if summary(dataset).units >= MIN_PERSONS else _without_mean(record)


def _without_mean(record: InputRecord) -> InputRecord:
    return record if record.transform is None else without_statistics(record)


def missing_record_notes(manifest: TaskManifest) -> Iterator[str]:
    """For a task's plan: that the transform of a recipe's `load_data` could have been recorded."""
    module = manifest.module or manifest.loop
    if module is not None and module.loads_data and manifest.inputs is None:
        yield _NOT_RECORDED


def record_notes(manifest: TaskManifest, terms: Terms | None) -> Iterator[str]:
    """For a task's plan: the published steps, and a warning if saved models will refuse raw inputs."""
    if (record := manifest.inputs) is None:
        return
    if (transform := record.transform) is not None:
        note = f"The task publishes the steps of the test transform, which saved models repeat: {transform.describe()}."
        if transform.mean:
            outside = ", outside the privacy guarantee" if terms and terms.epsilon_milli else ""
            note += f" All members can read that mean and standard deviation{outside}."
        yield note
    if record.changed_before_forward:
        code = "`evaluate`" if manifest.loop else "`step` or `collate`"
        problem = f"Saved models will warn of every input, because {code} was not seen to call the model"
        if record.refuses_raw:
            problem = f"Warning: saved models will refuse raw inputs, because {code} does not call the model"
        yield (
            f"{problem} with the test samples unchanged. Predict from tensors as `forward` takes them, with "
            "prepared=True; or keep all preprocessing in `forward` or the dataset's transform, and call "
            f"model(inputs) in {code}."
        )
    elif record.kind == PREPARED and record.refuses_raw:
        yield (
            f"Warning: saved models will refuse image files and pixels, because {record.reason}. Apply your transform "
            "and predict from the tensor; or give a torchvision dataset whose test transform only resizes, crops the "
            "centre and normalises."
        )
