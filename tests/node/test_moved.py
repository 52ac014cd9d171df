"""Released import paths lead to the same modules as the present ones."""

import pickle
from importlib import import_module

import pytest

from bflnode.node._moved import MOVED, PREFIX
from bflnode.node.config.home import Home


@pytest.mark.parametrize(("old", "new"), [*MOVED.items(), ("verbs.tasks", "commands.tasks")])
def test_a_released_path_gives_the_same_module(old, new):
    module = import_module(PREFIX + old)
    assert module is import_module(PREFIX + new)
    assert module.__spec__.name == PREFIX + new


def test_a_pickle_with_a_released_path_loads():
    assert pickle.loads(b"cbflnode.node.home\nHome\n.") is Home


def test_an_unknown_module_of_a_moved_package_is_not_found():
    with pytest.raises(ModuleNotFoundError, match=r"bflnode\.node\.verbs\.nothing"):
        import_module("bflnode.node.verbs.nothing")
