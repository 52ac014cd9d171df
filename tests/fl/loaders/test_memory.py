"""Data from a program's objects, through the partition and the stored file."""

from collections import namedtuple

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch.utils.data import DataLoader, Dataset, TensorDataset

from bflnode.fl.data.overlap import fingerprints, shared_records
from bflnode.fl.data.sample_trees import decode_sample
from bflnode.fl.data.samples import DatasetError, load_shard, save_shard
from bflnode.fl.data.splitting import all_records, split_by_key
from bflnode.fl.data.stored_samples import SampleSplit, read_samples
from bflnode.fl.loaders.datasets import load, read_inputs
from bflnode.fl.loaders.memory import load_memory
from bflnode.fl.models.architectures import architecture
from bflnode.fl.tables.loading import TableOptions
from bflnode.node.ingest.datasets import summary_of
from bflnode.node.testnets.site_data import partition_dataset, read_sites, with_outcome

COUNT = 120
X = torch.linspace(20, 180, 3 * COUNT).reshape(COUNT, 3)
Y = torch.arange(COUNT) % 2
IDS = torch.arange(2 * COUNT).reshape(COUNT, 2) + 2**40
NAMES = ["no", "yes"] * (COUNT // 2)
RAGGED = [list(range(row, row + 1 + row % 4)) for row in range(COUNT)]
FRAME = pd.DataFrame(X.numpy(), columns=["a", "b", "c"])
Sample = namedtuple("Sample", "text label")


def rows(*columns):
    return list(zip(*columns, strict=True))


TREES = {
    "numeric target": ((X.numpy(), X[:, 0].double().numpy()), rows(X, X[:, 0].double())),
    "counts": ((X, torch.arange(COUNT)), rows(X, torch.arange(COUNT))),
    "signs": ((X, 2 * Y - 1), rows(X, 2 * Y - 1)),
    "label axis": ((X, Y[:, None].float()), rows(X, Y[:, None].float())),
    "masks": ((X[:, None], X[:, None] > 99), rows(X[:, None], X[:, None] > 99)),
    "several outcomes": (with_outcome(FRAME, ["b", "c"]), rows(X[:, :1], X[:, 1:])),
    "tokens and names": ((IDS, pd.Series(NAMES)), rows(IDS, Y.tolist())),
    "two inputs": (TensorDataset(X, IDS, Y), rows(X, IDS, Y)),
    "dict": ({"ids": IDS, "labels": Y}, [{"ids": ids, "labels": label} for ids, label in rows(IDS, Y)]),
    "ragged": ((RAGGED, Y.tolist()), rows(map(torch.tensor, RAGGED), Y)),
    "no target": (X, list(X)),
    "lists": ([{"ids": ids, "more": (np.float16(1), np.ones(2, "i2"), None)} for ids in RAGGED],) * 2,
    "texts": ([Sample(f"é\n{row}\0", row % 3) for row in range(COUNT)],) * 2,
}


@pytest.mark.parametrize("kind", TREES)
def test_the_sites_hold_every_sample_once_with_its_types_shapes_and_values(kind, tmp_path):
    (data, expected), found = TREES[kind], []
    for name, shard in partition_dataset(data, 2, 0.5, 0, is_chosen=False).items():
        save_shard(tmp_path / name, shard)
        stored = read_samples(tmp_path / name)
        found += [*stored.train, *stored.test]

    assert sorted(map(repr, found)) == sorted(map(repr, expected))


@pytest.mark.parametrize(
    ("data", "names"),
    [
        ((FRAME, pd.Series(NAMES, dtype="category")), ("no", "yes")),
        (with_outcome(FRAME.assign(y=NAMES).convert_dtypes(), "y"), ("no", "yes")),
        ((X.clone().requires_grad_(), Y == 1), ("False", "True")),
        ((X.tolist(), Y[:, None]), ("0", "1")),
        (TensorDataset(X, Y), ("0", "1")),
    ],
)
def test_classification_data_suits_built_in_models_and_is_never_rescaled(data, names, tmp_path):
    save_shard(tmp_path / "a.npz", load_memory(data))
    shard = load("npz", tmp_path / "a.npz")
    found = all_records(shard)

    assert (found.class_names, shard.sample_shape) == (names, (3,))
    assert sorted(rows(found.inputs[:, 0, 0].tolist(), found.labels)) == rows(X.tolist(), Y.tolist())


def test_features_for_a_prediction_keep_their_scale_too(tmp_path):
    np.savez(tmp_path / "a.npz", inputs=X.numpy())

    assert read_inputs(tmp_path / "a.npz", (1, 1, 3))[:, 0, 0].tolist() == X.tolist()


@pytest.mark.parametrize(("values", "dtype"), [(NAMES, "string"), (Y == 1, "boolean"), (Y, "Int64"), (Y / 3, float)])
def test_samples_without_a_target_are_left_out_with_a_warning(values, dtype, caplog):
    targets = pd.Series([None, *np.asarray(values).tolist()[1:]], dtype=dtype)

    assert len(all_records(load_memory((IDS, targets)))) == COUNT - 1
    assert "left out 1 samples" in caplog.text


def test_sites_share_class_numbers_and_one_form():
    named = read_sites({"a": (IDS, NAMES), "b": (IDS, ["yes"] * COUNT)}, TableOptions(), 0)
    numeric = read_sites({"a": (X, Y.float()), "b": (X, Y / 3)}, TableOptions(), 0)

    assert {int(label) for _, label in SampleSplit(named["b"].train)} == {1}
    assert [summary_of(shard).has_classes for shard in numeric.values()] == [False, False]


def test_the_classes_of_datasets_are_matched_by_name():
    sites = {"a": TensorDataset(X, Y), "b": TensorDataset(X, Y)}
    sites["a"].classes, sites["b"].classes = ["ant", "cat"], ["cat", "dog"]

    assert read_sites(sites, TableOptions(), 0)["b"].train.histogram() == (0, 48, 48)


class Flipped(Dataset):
    def __len__(self):
        return COUNT

    def __getitem__(self, index):
        return X[index].flip(0) if torch.rand(1) < 0.1 else X[index], Y[index]


def test_a_random_transform_is_reported_and_drawn_from_the_seed(caplog):
    load_memory(TensorDataset(X, Y))
    assert not caplog.text
    first, state = load_memory(Flipped()), torch.manual_seed(5).get_state()

    assert np.array_equal(load_memory(Flipped()).train.inputs, first.train.inputs)
    assert torch.equal(torch.get_rng_state(), state)
    assert "random transform" in caplog.text


def test_a_dataset_that_fails_while_it_is_copied_names_load_data():
    class Unprepared(TensorDataset):
        def __getitem__(self, index):
            return self.negatives[index]

    with pytest.raises(AttributeError, match="build it in load_data"):
        load_memory(Unprepared(X))


def test_trees_have_fingerprints_and_a_keyed_split_and_fit_no_built_in_model():
    whole, part, other = (load_memory(data) for data in ((IDS, Y), (IDS[20:], Y[20:]), (-IDS, Y)))
    own = fingerprints(whole, b"key")

    assert [shared_records(own, fingerprints(one, b"key")) > 0 for one in (part, other)] == [True, False]
    assert set(split_by_key(part, b"key").test.trees) < set(split_by_key(whole, b"key").test.trees)
    assert "your own model" in summary_of(whole).shape_misfit(architecture("mlp/1x1x2/2"))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (FRAME, 'outcome="COLUMN"'),
        ((FRAME.assign(sex=NAMES), Y), "sex are not numeric"),
        ((FRAME.assign(age=np.nan), Y), "age have missing values"),
        ({"ids": IDS, "labels": Y[1:]}, r"\(120, 2\), \(119,\)"),
        (DataLoader(TensorDataset(X), batch_sampler=[[0, 1]]), r"give loader\.dataset"),
        ((TensorDataset(X), TensorDataset(X), Y), "several datasets"),
        ([(Image.new("L", (2, 2)), 0)] * 9, "ToTensor"),
        ([(X, 0), (X, 1), X], "sample 2 is a single value"),
        ([], "empty"),
        ((), "shapes"),
    ],
)
def test_unusable_data_is_refused_with_a_remedy(data, message):
    with pytest.raises(DatasetError, match=message):
        partition_dataset(data, 2, 0.5, 0, is_chosen=False)


def test_damaged_records_and_python_objects_are_refused(tmp_path):
    save_shard(path := tmp_path / "a.npz", load_memory(IDS))
    with np.load(path, allow_pickle=False) as stored:
        arrays = dict(stored)
    np.savez(path, **arrays | {"trees_test": arrays["trees_test"][:-1]})

    with pytest.raises(DatasetError, match="damaged"):
        load_shard(path)
    with pytest.raises(ValueError, match="not numeric"):
        decode_sample(b'{"array":["O",[1],0]}\n12345678', 0)
