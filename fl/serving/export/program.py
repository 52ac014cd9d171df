"""Writes any torch module as a `torch.export` program or an ONNX graph. A recipe's process runs this too."""

import io
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from bflnode.fl.data.samples import DatasetError

ABOUT = "about.json"

EXAMPLES = 2
"""Samples in the input that the program is made with; it takes any number."""


@dataclass(frozen=True, slots=True)
class Signature:
    """An example of each input by name, the axes whose size may vary, and the output's name."""

    examples: Mapping[str, torch.Tensor]
    axes: dict[int, Any]
    output: str


def exported_file(module: nn.Module, signature: Signature, form: str, extras: dict[str, str]) -> bytes:
    """The file in the format `torch` or `onnx`, with extra texts; raises `DatasetError` if ONNX is not installed."""
    module.eval()
    names, examples = list(signature.examples), tuple(signature.examples.values())
    with warnings.catch_warnings(action="ignore"):
        program = torch.export.export(module, examples, dynamic_shapes=(signature.axes,) * len(examples))
        for step in program.graph.nodes:
            step.meta.pop("stack_trace", None)  # names the paths of this installation
        if form == "torch":
            file = io.BytesIO()
            torch.export.save(program, file, extra_files=extras)
            return file.getvalue()
        try:
            graph = torch.onnx.export(
                program, dynamo=True, input_names=names, output_names=[signature.output], verbose=False
            )
        except ImportError as error:
            raise DatasetError("ONNX files need more packages: install bflnode[onnx]") from error
    assert graph is not None
    for operator in graph.model.graph:
        operator.metadata_props.clear()
    graph.model.metadata_props.update({name.removesuffix(".json"): text for name, text in extras.items()})
    content: bytes = graph.model_proto.SerializeToString()
    return content
