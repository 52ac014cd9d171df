"""A file with deeply nested JSON is treated like any other damaged file."""

import io
import json
import zipfile

import numpy as np
import pytest
from safetensors.numpy import save

import bflnode
from bflnode.fl.data.sample_trees import ArrayForm
from bflnode.fl.serving.export.about import input_statement
from bflnode.node.config.home import Home, HomeError
from bflnode.node.config.testnet_file import node_homes
from bflnode.node.config.testnet_notes import files_with_notes
from bflnode.node.queries.reader import _read_address_file
from bflnode.node.workers.sockets import ADDRESS_FILE, LAUNCHER_SOCKET, launcher_socket

NESTED = "[" * 100_000 + "]" * 100_000


@pytest.mark.parametrize("key", ["class_names", "class_rates", "input_record", "manifest", "schema"])
def test_a_model_file_is_refused(tmp_path, key):
    weights = {"decision.weight": np.zeros((2, 3), "f"), "decision.bias": np.zeros(2, "f")}
    metadata = {"id": "0" * 64, "architecture": "linear/1x1x3/2", "class_names": '["a", "b"]', key: NESTED}
    (tmp_path / "model.safetensors").write_bytes(save(weights, metadata))
    with pytest.raises(ValueError, match=r"model\.safetensors"):
        bflnode.load_model(tmp_path / "model.safetensors")


def test_an_export_has_no_statement_and_a_datasets_form_is_refused():
    with zipfile.ZipFile(export := io.BytesIO(), "w") as archive:
        archive.writestr("model/about.json", NESTED)
    assert input_statement(export.getvalue(), "torch") == ""
    form = {"sample_shape": [], "hugging_face": {"features": NESTED, "format": "{}", "target": ""}}
    with pytest.raises(ValueError, match="nested too deep"):
        ArrayForm.from_bytes(json.dumps(form).encode())


def test_the_files_of_a_testnet_and_of_a_running_node_count_as_damaged(tmp_path):
    home = Home(tmp_path)
    home.address_file.parent.mkdir()
    for path in (home.address_file, tmp_path / "testnet.json", tmp_path / ADDRESS_FILE):
        path.write_text(NESTED)

    assert (_read_address_file(home), files_with_notes(tmp_path)) == (None, [])
    assert launcher_socket(tmp_path) == tmp_path / LAUNCHER_SOCKET
    with pytest.raises(HomeError, match="is damaged"):
        node_homes(tmp_path)
