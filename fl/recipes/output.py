"""Finds the errors in a failed recipe's output, for libraries that state a cause only in their message.

The recipe's prints and the source lines of a traceback are no errors, whatever they mention.
"""

import re

from bflnode.fl.support.devices import gpu_error

_UNTYPED = r" *what\(\)|The ClientApp replied with an error"
"""A C++ exception that has aborted the process, and an error that a Flower app has turned into its reply."""

_ANY_ERROR = re.compile(rf"^(?:[\w.]*(?:Error|Exception)|{_UNTYPED}): .*", re.MULTILINE)

_LIBRARY_ERROR = re.compile(
    rf"^(?:[\w.]*(?:Runtime|OutOfMemory|Accelerator|Cuda|CUDA\w*)Error|{_UNTYPED}): .*", re.MULTILINE
)
"""The types that GPU libraries raise. An error about a file, a key or a value has another type."""


def error_lines(output: str) -> str:
    """The first line of each exception, with its type."""
    return "\n".join(_ANY_ERROR.findall(output))


def recipe_gpu_error(output: str) -> str:
    """The GPU error that the recipe has raised, in one line; empty if there is none."""
    return gpu_error("\n".join(_LIBRARY_ERROR.findall(output)))
