"""Exports a user's model with the preprocessing before its `forward`. This runs in the recipe's process."""

from typing import Any

import torch
from torch import nn

from bflnode.fl.data._input_record import InputRecord

from .about import RAW_IMAGES_KEY, RECORD_KEY
from .graph_inputs import FromRawImages, graph_file, graph_transform, prepared_input, raw_image_file
from .program import Signature

OWN_OUTPUT = "the output of the model's `forward`, such as logits, which is not converted to probabilities"


def own_file(module: nn.Module, example: torch.Tensor, output: str, form: str, about: dict[str, Any]) -> bytes:
    """The file of an own model, whose `example` is zeros as `forward` takes them.

    `about` may have the model's input record, `RAW_IMAGES_KEY`, and the `schema` of a table, whose input it then
    states already.
    """
    shape, axes = tuple(example.shape[1:]), {0: torch.export.Dim.DYNAMIC}
    record = InputRecord.from_json(about[RECORD_KEY]) if RECORD_KEY in about else None
    about = about | {"input_shape": shape} | ({"output": OWN_OUTPUT} if output == "outputs" else {})
    schema, wants_raw = about.pop("schema", ""), about.pop(RAW_IMAGES_KEY, False)
    if schema and not (record and record.changed_before_forward):
        rows = _FromOwnRows(module, schema, example)
        about["input_shape"] = rows.example.shape[1:]
        return graph_file(rows, Signature({"input": rows.example}, axes, output), form, about)
    about = {key: value for key, value in about.items() if key not in ("columns", "column_names")}
    about["input"] = prepared_input(record, str(example.dtype).removeprefix("torch."), shape)
    about["input"] += f", because {about['scaling']}" if "scaling" in about else ""
    if (transform := graph_transform(record)) is not None and example.dtype == torch.float32:
        if wants_raw:
            return raw_image_file(FromRawImages(module, transform, shape), output, form, about)
        about["input"] += ". With `bflnode model export --raw-images`, it contains them and takes uint8 images"
    return graph_file(module, Signature({"input": example}, axes, output), form, about)


class _FromOwnRows(nn.Module):
    """Encodes a table's values (rows, columns) as `graphs.FromRows` does, and returns an own model's output."""

    def __init__(self, module: nn.Module, schema: str, sample: torch.Tensor) -> None:
        from bflnode.fl.tables.schemas.schema import Schema

        from .graphs import FromRows

        super().__init__()
        self.rows = FromRows(module, Schema.from_bytes(schema.encode()))
        self.example, self.shape, self.dtype = self.rows.example, tuple(sample.shape[1:]), sample.dtype

    def forward(self, values: torch.Tensor) -> Any:
        return self.rows.classifier(self.rows._encoded(values).reshape(values.shape[0], *self.shape).to(self.dtype))
