"""Released import paths and names lead to the same objects as the present ones."""

import pickle
from importlib import import_module

import pytest

from bflnode._compat.moved import MOVED, PREFIX
from bflnode._compat.retired import RETIRED
from bflnode.consensus.chain.block import BlockCommit
from bflnode.node.config.home import Home


def test_a_released_path_gives_the_same_module():
    for old, new in [*MOVED.items(), ("node.verbs.tasks", "node.commands.training.tasks")]:
        module = import_module(PREFIX + old)
        assert module is import_module(PREFIX + new)
        assert module.__spec__.name == PREFIX + new


def test_a_retired_name_is_imported_by_name_and_by_a_star():
    for path, names in RETIRED.items():
        module, starred = import_module(PREFIX + path), {}
        exec(f"from {PREFIX}{path} import *", starred)  # noqa: S102 - a star import is a statement
        assert names.keys().isdisjoint(vars(module)), path
        assert all(starred[name] is getattr(module, name) for name in names), path
        assert {name for name in vars(module) if not name.startswith("_")} <= starred.keys()


def test_a_pickle_with_a_released_path_or_a_retired_name_loads():
    assert pickle.loads(b"cbflnode.node.home\nHome\n.") is Home
    assert pickle.loads(b"cbflnode.consensus.block\nCommit\n.") is BlockCommit


def test_an_unknown_module_or_name_is_not_found():
    with pytest.raises(ModuleNotFoundError, match=r"bflnode\.node\.verbs\.nothing"):
        import_module("bflnode.node.verbs.nothing")
    assert not hasattr(import_module("bflnode.consensus.block"), "nothing")
