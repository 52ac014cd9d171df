"""Finds what an app does not state: which of its arrays are batch statistics, and its number of test samples."""

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from typing import Any
from unittest.mock import patch

from numpy.typing import NDArray

from .channel import Arrays

_STATISTIC = re.compile(r".*(running_(mean|var)|num_batches_tracked|moving_(mean|variance)(:0)?|batch_stats\W.*)")
"""The names in PyTorch, Keras and Flax."""


def statistic_names(initial: Arrays) -> list[str]:
    """The batch normalisation statistics: by name, or in a list of arrays by their layout."""
    if not _is_list(initial):
        return [name for name in initial if _STATISTIC.fullmatch(name)]
    names, arrays, found = list(initial), list(initial.values()), []
    for index in range(len(arrays)):
        if _is_torch_layout(arrays[index : index + 3]):
            found += names[index : index + 3]
        elif _is_keras_layout(arrays[index : index + 4]):
            found += names[index + 2 : index + 4]
    return list(dict.fromkeys(found)) if set(names) - set(found) else []  # a model has some learned array


def may_hide_statistics(initial: Arrays) -> bool:
    """Whether a list of arrays has no recognised statistics, but neighbours that could be a mean and a variance."""
    has_pair = any(_are_vectors(pair) and (pair[1] > 0).all() for pair in pairwise(initial.values()))
    return _is_list(initial) and has_pair and not statistic_names(initial)


@contextmanager
def watched_loaders() -> Iterator[set[tuple[int, int]]]:
    """Collects the numbers of batches and of samples of each PyTorch `DataLoader` that the enclosed code reads."""
    sizes: set[tuple[int, int]] = set()
    with ExitStack() as patches:
        if data := sys.modules.get("torch.utils.data"):
            iterate = data.DataLoader.__iter__

            def watched(loader: Any) -> Any:
                with suppress(TypeError):  # a stream has no length, and a custom batch sampler no batch size
                    samples = min(len(loader.sampler), len(loader.dataset), len(loader) * loader.batch_size)
                    sizes.add((len(loader), samples))
                return iterate(loader)

            patches.enter_context(patch.object(data.DataLoader, "__iter__", watched))
        yield sizes


def sample_count(reported: int, loaders: set[tuple[int, int]]) -> int:
    """The reported count, or the samples of the only loader that was read if the count is its number of batches."""
    return dict(loaders).get(reported, reported) if len(loaders) == 1 else reported


def _is_list(arrays: Arrays) -> bool:
    return all(name.isdecimal() for name in arrays)


def _are_vectors(arrays: Sequence[NDArray[Any]]) -> bool:
    return all(one.dtype.kind == "f" and one.shape == (arrays[0].size,) for one in arrays)


def _is_torch_layout(arrays: Sequence[NDArray[Any]]) -> bool:
    """A mean, a variance, and the integer count of batches."""
    if len(arrays) != 3:
        return False
    mean, variance, count = arrays
    return _are_vectors((mean, variance)) and count.dtype.kind == "i" and count.size == 1 and not (variance < 0).any()


def _is_keras_layout(arrays: Sequence[NDArray[Any]]) -> bool:
    """The scale, offset, mean and variance of an untrained layer."""
    if len(arrays) != 4 or not _are_vectors(arrays):
        return False
    return all((one == value).all() for one, value in zip(arrays, (1, 0, 0, 1), strict=True))
