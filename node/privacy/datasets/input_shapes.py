"""Compares an imported dataset's shape with the input shape that an own model was published with.

Such a model may take several shapes or transform its inputs, so a difference alone only gets a warning.
"""

from math import prod

from bflnode.fl.data.manifest import ModuleSpec
from bflnode.fl.data.samples import stored_form
from bflnode.node.privacy.context import TaskView
from bflnode.node.privacy.preparation import manifest_model

from .store import DatasetStore
from .task_form import task_form


def shape_warning(store: DatasetStore, task: TaskView, name: str) -> str:
    """A warning with both shapes if they differ; empty if they agree or either is unknown."""
    if (found := _differing_shapes(store, task, name)) is None:
        return ""
    module, shape = found
    return (
        f"dataset {name} has inputs of shape {shape}, but the task's model was published for {module.input_shape}. "
        "Training fails unless the model takes both: try the recipe with "
        f"`bflnode recipe check FOLDER --data {name}`, or {_import_advice(task)}"
    )


def shape_refusal(store: DatasetStore, task: TaskView, name: str) -> str:
    """The reason if training must fail, because bflnode itself cannot reshape the inputs for the model; else empty."""
    if (found := _differing_shapes(store, task, name)) is None:
        return ""
    module, shape = found
    if not module.sample_shape or module.hooks or prod(shape) == prod(module.sample_shape):
        return ""
    if (form := stored_form(store.path(name))) is not None and form.has_label_axis:  # keeps its own sample shape
        return ""
    return (
        f"dataset {name} has inputs of shape {shape}, which cannot be reshaped to the model's {module.sample_shape}: "
        f"{_import_advice(task)}"
    )


def _differing_shapes(store: DatasetStore, task: TaskView, name: str) -> tuple[ModuleSpec, tuple[int, ...]] | None:
    if not (task.profile.trains_module and task.profile.takes_imported_data) or name not in store.names():
        return None
    model = manifest_model(store.home, task)
    module = None if model is None else model.manifest.module
    data = store.prepared_summary(name, task_form(store.home, task.specification, task.terms))
    if module is None or not module.input_shape or data.folder or data.is_table or data.needs_own_model:
        return None
    padded = (1,) * (len(data.input_shape) - len(module.input_shape)) + module.input_shape
    return None if padded == data.input_shape else (module, data.input_shape)


def _import_advice(task: TaskView) -> str:
    return f"import data for this task with `bflnode data add NAME SOURCE --task {task.key[:12]}`"
