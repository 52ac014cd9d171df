import pytest

from bflnode.fl.loaders.datasets import load_digits, save_shard
from bflnode.fl.recipes.learner import stop_processes


@pytest.fixture(scope="session")
def digits_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("digits") / "digits.npz"
    save_shard(path, load_digits())
    return path


@pytest.fixture(autouse=True)
def _no_kept_processes():
    yield
    stop_processes()
