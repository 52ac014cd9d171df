"""Who can read the files that commands write, and the error if a command cannot reach its file."""

import errno
import os
import stat
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from tests.node.command_line import complaint, read, run
from tests.node.learning_chain import ARCHITECTURE
from tests.node.privacy.sites import patients
from tests.node.stored_homes import learning_home, learning_keys


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    home = learning_home(tmp_path_factory.mktemp("learned") / "home")
    images = np.random.default_rng(0).integers(0, 256, (8, *ARCHITECTURE.input_shape), np.uint8)
    data = LabelledData(images, np.arange(8) // 6, ("well", "ill"))
    save_shard(home.shard, Shard(data, data))
    np.savez(home.root.parent / "new.npz", inputs=images)
    return home


@pytest.fixture(autouse=True)
def usual_umask(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(name):
    return stat.S_IMODE(Path(name).stat().st_mode)


def test_a_new_file_of_a_sites_data_is_private_and_a_shared_model_is_not(home, tmp_path):
    client = account_text(learning_keys()[0].account)
    commands = {
        "predictions.csv": ("model", "predict", home.root.parent / "new.npz"),
        "export.safetensors": ("model", "export"),
        "update.safetensors": ("model", "get", "--client", client, "--round", 1),
        "balance.proof": ("proof", "balance"),
        "shared.safetensors": ("model", "get", "--described"),
    }
    for name, command in commands.items():
        read(*command, "-o", name, "--home", home.root)
    read("data", "schema", patients(tmp_path, "south"), "-o", "draft.toml")
    expected = dict.fromkeys((*commands, "draft.toml"), 0o600) | {"shared.safetensors": 0o644}
    assert {name: mode(name) for name in expected} == expected


def test_a_replaced_file_keeps_its_mode(home):
    Path("out.csv").touch(0o640)
    read("model", "predict", home.root.parent / "new.npz", "-o", "out.csv", "--force", "--home", home.root)
    assert mode("out.csv") == 0o640


def test_a_working_directory_that_cannot_be_opened_is_named_as_the_cause(home, monkeypatch):
    """Root can open any directory, so the test imitates the refusal."""
    real_stat, real_access = Path.stat, os.access

    def refusing_stat(path, **options):
        if not path.is_absolute():
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return real_stat(path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", refusing_stat)
        patch.setattr(os, "access", lambda path, *more, **named: path != "." and real_access(path, *more, **named))
        refused = run("data", "report", "--home", home.root, "-o", "report.json")
    assert "cannot open the working directory: change to another directory" in complaint(refused, 1)
