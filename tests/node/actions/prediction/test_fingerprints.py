"""Recording an export tolerates an old node, but no other failure to learn which models are public."""

from contextlib import nullcontext
from types import SimpleNamespace

import numpy as np
import pytest

from bflnode.fl.tensors.weights import serialize
from bflnode.node.actions.prediction import fingerprints
from bflnode.node.api.errors import STORAGE_FAILED, RpcError
from bflnode.node.config.home import make_home


def test_an_export_is_not_recorded_if_the_node_cannot_give_its_context(tmp_path, monkeypatch):
    def privacy_context():
        raise RpcError(STORAGE_FAILED, "the node's answer")

    node = SimpleNamespace(model=lambda task: {"task": task, "path": None}, privacy_context=privacy_context)
    monkeypatch.setattr(fingerprints, "open_reader", lambda _: nullcontext(node))
    monkeypatch.setattr(fingerprints, "described_kind", lambda _: "local-only model")
    home, file = make_home(tmp_path / "home"), serialize({"weight": np.arange(8, dtype=np.float32)})

    with pytest.raises(RpcError, match="the node's answer"):
        fingerprints.record_export(home, "ab" * 32, file, pytest.fail)

    assert not any(home.model_records.glob("*.json"))
