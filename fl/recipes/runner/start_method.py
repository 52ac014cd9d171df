"""Makes `fork` the default start method of a recipe's child processes, as it was before Python 3.14.

With 3.14's default, the fork server, a `DataLoader` must pickle its dataset and functions, which fails for a lambda. An
approved recipe would then train at one site and fail at another.
"""

import multiprocessing
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def forking_by_default() -> Iterator[None]:
    """Fork in this block, unless the program or the recipe sets a start method."""
    previous = multiprocessing.get_all_start_methods()[0]
    if previous == "fork":
        yield
        return
    # No public interface changes the default: after `set_start_method`, the recipe's own call of it would raise.
    shared: Any = vars(multiprocessing.context)["_default_context"]
    was_unset = multiprocessing.get_start_method(allow_none=True) is None
    shared._default_context = multiprocessing.get_context("fork")
    try:
        yield
    finally:
        shared._default_context = multiprocessing.get_context(previous)
        if was_unset and multiprocessing.get_start_method(allow_none=True) == "fork":  # the first child fixes it
            multiprocessing.set_start_method(None, force=True)
