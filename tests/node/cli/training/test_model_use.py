"""Choosing the served model, and finding its name on everything that it produces."""

import csv
import json
import shutil
from pathlib import Path

import numpy as np
import pytest

from bflnode.fl.data.samples import LabelledData, Shard, save_shard
from bflnode.node.config.home import Home
from bflnode.node.models.model_files import checked_model, content_id
from bflnode.node.models.model_identity import identity_headers, identity_text
from bflnode.node.models.served_task import write_choice
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry
from tests.node.command_line import complaint, read, run
from tests.node.learning_chain import ARCHITECTURE
from tests.node.models.test_served_task import record
from tests.node.rpc.test_server import running
from tests.node.stored_homes import learning_home


def save_dataset(path: Path, rows: int) -> None:
    data = LabelledData(np.zeros((rows, *ARCHITECTURE.input_shape), np.uint8), np.arange(rows) % 2, ("ash", "birch"))
    path.parent.mkdir(exist_ok=True)
    save_shard(path, Shard(data, data))


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Home:
    home = learning_home(tmp_path_factory.mktemp("served") / "home", rounds=1)
    save_dataset(home.shard, 4)
    return home


@pytest.fixture
def home(original: Home, tmp_path: Path) -> Home:
    return Home(shutil.copytree(original.root, tmp_path / "home"))


async def test_a_running_node_follows_the_choice_and_serves_the_weights_of_the_chain(home: Home) -> None:
    model = read("model", "use", "0", "--home", home.root)["model"]
    async with running(home) as asked:
        write_choice(home, "ab" * 32)
        assert (await asked.http.get(f"{asked.url}/model")).status_code == 404
        assert (await asked.http.get(f"{asked.url}/model", params={"cluster": "9" * 5000})).status_code == 400
        write_choice(home, model["task"])
        response = await asked.http.get(f"{asked.url}/model")
    named = [response.headers[f"bflnode-{name}"] for name in ("task", "round", "model")]
    assert named == [model["task"], "1", model["id"]]
    assert content_id(checked_model(response.content)[0]) == model["id"], "nothing is fitted to local data"


def test_every_prediction_names_its_model(home: Home, tmp_path: Path) -> None:
    np.savez(tmp_path / "new.npz", inputs=np.zeros((1, *ARCHITECTURE.input_shape), np.float32))
    predict = ("model", "predict", tmp_path / "new.npz", "--home", home.root)
    model = read(*predict, "-o", tmp_path / "out.json")
    name = f'task "{model["task_name"]}" ({model["task"][:12]}), round 1, model {model["id"]}, cluster 0'
    assert run(*predict).stderr == run(*predict, "-o", tmp_path / "out.csv").stderr == f"using {name}\n"
    header, row = csv.reader((tmp_path / "out.csv").read_text("utf-8-sig").splitlines())
    assert (header[-2:], row[-1]) == (["what speaks for it", "predicted by"], name)
    [written] = json.loads((tmp_path / "out.json").read_text())
    assert written["model"] == {"task": model["task"], "task_name": model["task_name"], "round": 1, "id": model["id"]}

    model["task_name"] = '=1"\r\n\x1b'
    assert identity_text(model).startswith(r'task "=1\"\r\n\u001b" (')
    assert dict(identity_headers(model))["bflnode-task-name"] == "%3D1%22%0D%0A%1B"


def test_evaluation_uses_the_bound_dataset_and_no_other(home: Home) -> None:
    evaluate, consented = ("model", "eval", "--home", home.root), home.data_sets / "consented.npz"
    save_dataset(consented, 6)
    before = read(*evaluate)
    record(home, LedgerEntry(event=Event.APPROVED, task=before["task"], dataset="consented", approval=Approval.MANUAL))
    assert (before["samples"], read(*evaluate)["samples"]) == (4, 6)
    consented.unlink()
    assert "consented.npz is missing" in complaint(run(*evaluate), 1)
