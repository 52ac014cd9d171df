"""The package `bflnode`: its version, and `load_model`. What it consists of are the folders beside this one.

It can't be called `bflnode`: from the checkout's root Python would look for all other packages in it.
"""

from importlib.metadata import version
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from bflnode.fl.loaded_model import LoadedModel

__version__ = version("bflnode")


def load_model(source: "str | Path | bytes", *, architecture: str = "") -> "LoadedModel":
    """A model of a network as a torch module that takes images and knows its classes.

    Args:
        source: a file of `bflnode model get`, its bytes, or the address of a node's RPC such as
            `http://127.0.0.1:26657/model?cluster=0`.
        architecture: such as `mlp/1x8x8/10`, for a file that doesn't say it.

    Returns:
        A module from images (samples, channels, height, width) to logits, with `input_shape` and `class_names`.

    Raises:
        OSError: the file can't be read.
        ValueError: it is no model, or damaged; the message says what to do.
        bflnode.node.api.errors.UnreachableError: no node answers.
    """
    from bflnode.node.data.model_files import load_model  # loads torch, which nobody else should have to wait for

    return load_model(source, architecture)
