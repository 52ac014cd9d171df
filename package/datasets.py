"""Public API for custom datasets; see docs/reference/python-api.md.

A loader takes a path and `LoadOptions` and returns a `Shard`. Register it in the entry point group `bflnode.datasets`.
"""

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.loaders.datasets import load
from bflnode.fl.loaders.options import LoadOptions, split_off_tests

__all__ = [
    "DatasetError",
    "LabelledData",
    "LoadOptions",
    "Shard",
    "load",
    "load_shard",
    "save_shard",
    "split_off_tests",
]
