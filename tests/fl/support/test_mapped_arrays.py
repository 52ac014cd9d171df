"""Large datasets stay on disk during training, and give the same models."""

import tracemalloc

import numpy as np
import pytest

from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, load_shard, save_shard
from bflnode.fl.dp.dp_sgd import Privacy, train_privately
from bflnode.fl.models.architectures import architecture
from bflnode.fl.support import mapped_arrays
from bflnode.fl.tensors.weights import parse, serialize
from bflnode.fl.train.fitting import TrainingConfig
from bflnode.fl.train.settings import SiteTraining
from bflnode.fl.train.site_round import SiteRound
from tests.fl.train.rounds import run_round


@pytest.fixture(autouse=True)
def small_threshold(monkeypatch):
    monkeypatch.setattr(mapped_arrays, "MIN_MAPPED_BYTES", 1000)


def stored(path, samples):
    inputs = np.tile(np.random.default_rng(0).integers(0, 256, (5, 16, 16, 16), "u1"), (samples // 5, 1, 1, 1))
    data = LabelledData(inputs, np.arange(samples) % 2, ("a", "b"))
    shard = Shard(data, data.take(np.arange(4)))
    save_shard(path, shard)
    return shard


@pytest.mark.parametrize(("name", "is_private"), [("mlp", False), ("cnn", False), ("linear", True)])
@pytest.mark.slow
def test_training_never_holds_a_copy_of_the_dataset(tmp_path, name, is_private):
    model = architecture(f"{name}/16x16x16/2")

    def trained(shard):
        weights, config = model.initial_weights(1), TrainingConfig(epochs=1, device="cpu")
        if is_private:
            return serialize(train_privately(model, weights, shard, config, Privacy(1, b"s", count=10)).trained)
        site = SiteRound(model, shard.train, config, SiteTraining())
        return serialize(run_round(site, parse(weights, model.table), shard.test).trained)

    shard = stored(tmp_path / "data", 8000)
    expected = trained(shard)
    tracemalloc.start()
    try:
        assert trained(load_shard(tmp_path / "data")) == expected
        assert tracemalloc.get_traced_memory()[1] < shard.train.inputs.nbytes
    finally:
        tracemalloc.stop()
    assert [path.name for path in tmp_path.iterdir()] == ["data"]


def test_a_read_only_folder_falls_back_to_memory(tmp_path, monkeypatch):
    def refuse(**_):
        raise PermissionError

    shard = stored(tmp_path / "data", 10)
    monkeypatch.setattr(mapped_arrays, "TemporaryFile", refuse)
    assert np.array_equal(load_shard(tmp_path / "data").train.inputs, shard.train.inputs)


def test_a_damaged_array_is_refused(tmp_path):
    stored(tmp_path / "data", 10)
    content = bytearray((tmp_path / "data").read_bytes())
    content[9000] ^= 1
    (tmp_path / "data").write_bytes(content)
    with pytest.raises(DatasetError):
        load_shard(tmp_path / "data")
