"""The inputs of a loaded model that is a user's module, whoever has trained it. Importing this imports torch."""

from pathlib import Path
from typing import Any

import numpy as np
import torch

from bflnode.fl.tables.encoding import PRESENT
from bflnode.fl.tables.readers.formats import is_table
from bflnode.fl.tables.readers.in_memory import memory_table

from .given_inputs import input_advice, is_path
from .loaded_model import LoadedModel
from .model_base import consumer_of
from .preparation import prepare

NO_SITE_SCHEMA = (
    "each site scales this model's table by its own schema, which the global model's file does not contain: run "
    "`bflnode model predict TABLE --which global` in a site's home, or load a site's own model (`bflnode model export "
    "--which personalised`, or `results.model(SITE)`)"
)


def prepare_own(model: LoadedModel, inputs: Any, prepared: bool) -> Any:
    """`prepare`, and for a model of an imported table also the encoding of its rows; raises `ValueError`."""
    found = prepare(model._input_record, inputs, consumer_of(model), prepared=prepared)
    if model.schema is None and not model._lacks_site_schema:
        return found
    schema = model.schema
    advice = NO_SITE_SCHEMA if schema is None else input_advice(model.input_shape, schema, model.preprocessing)
    if isinstance(found, torch.Tensor):
        is_unscaled = found.ndim == 2 if schema is None else bool((found.abs() > max(schema.clip, PRESENT)).any())
        if is_unscaled and not prepared:
            model._warn_once(f"the tensor may not be scaled by the schema: {advice}")
    elif isinstance(found, np.ndarray) and found.dtype.kind in "biuf":
        if found.ndim != 4 and not prepared:
            raise ValueError(advice)
    elif is_table(Path(found)) if is_path(found) else memory_table(found) is not None:
        if schema is None:
            raise ValueError(advice)
        if prepared:
            raise ValueError("prepared=True is for floats, but this is a table: leave it out, or give floats")
        return model._placed(torch.from_numpy(LoadedModel._read(model, found)))
    return found
