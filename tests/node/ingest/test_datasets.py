"""A node registers with the first of its data sets that a task takes, and trains on that one from then on."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bflnode.consensus.chain.genesis import default_task
from bflnode.consensus.chain.terms import BFLN_TERMS
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.samples import DatasetError, LabelledData, Shard, save_shard
from bflnode.node.ingest.datasets import DatasetFiles, data_commitment, schema_blob

DIGITS = tuple(map(str, range(10)))
SALT = tagged_hash("salt")
SPECIFICATION = default_task(
    name="digits",
    architecture="mlp/1x8x8/10",
    classes=10,
    model_bytes=1,
    initial_model=BlobId(bytes(32)),
    probe_set=BlobId(bytes(32)),
)


def save(
    path: Path, names: Sequence[str] = DIGITS, side: int = 8, labels: Sequence[int] = (0, 1, 1), schema: bytes = b""
) -> Path:
    """A data set with three training samples."""
    inputs = np.zeros((len(labels), 1, side, side), dtype=np.float32)
    data = LabelledData(inputs, np.array(labels, dtype=np.int64), tuple(names))
    path.parent.mkdir(exist_ok=True)
    save_shard(path, Shard(data, data, schema=schema))
    return path


@pytest.fixture
def sets(tmp_path: Path) -> DatasetFiles:
    return DatasetFiles(tmp_path / "shard.npz", tmp_path / "sets")


def test_the_first_that_fits_is_taken(sets: DatasetFiles, tmp_path: Path) -> None:
    save(tmp_path / "shard.npz", side=9)
    second = save(tmp_path / "sets" / "b.npz")
    assert sets.fitting(SPECIFICATION) == second
    first = save(tmp_path / "sets" / "a.npz")
    assert sets.fitting(SPECIFICATION) == first


def test_a_node_without_a_first_data_set_takes_others(sets: DatasetFiles, tmp_path: Path) -> None:
    only = save(tmp_path / "sets" / "a.npz")
    assert sets.fitting(SPECIFICATION) == only


def test_where_nothing_fits_it_is_said_of_each(sets: DatasetFiles, tmp_path: Path) -> None:
    with pytest.raises(DatasetError, match=r"shard\.npz: No such file .*`bflnode data add`"):
        sets.fitting(SPECIFICATION)
    save(tmp_path / "shard.npz", side=9)
    (tmp_path / "sets").mkdir()
    (tmp_path / "sets" / "broken.npz").write_bytes(b"broken")
    with pytest.raises(DatasetError, match=r"shard\.npz has inputs of \(1, 9, 9\) and 10 classes.*broken\.npz"):
        sets.fitting(SPECIFICATION)


def test_a_contract_takes_its_own_classes_alone(sets: DatasetFiles, tmp_path: Path) -> None:
    """MNIST and Fashion-MNIST have the same shape and the same number of classes."""
    clothes = tuple(f"garment {number}" for number in range(10))
    save(tmp_path / "shard.npz")
    assert sets.fitting(SPECIFICATION, replace(BFLN_TERMS, class_names=DIGITS)) == tmp_path / "shard.npz"
    with pytest.raises(DatasetError, match=r"has the classes 0, 1.*but the task has garment 0"):
        sets.fitting(SPECIFICATION, replace(BFLN_TERMS, class_names=clothes))


def test_a_task_with_a_schema_takes_only_what_was_encoded_by_it(sets: DatasetFiles, tmp_path: Path) -> None:
    """Raw numbers in a network that standardises have the right shape, and would spoil everybody's model."""
    terms = replace(BFLN_TERMS, schema=schema_blob(b"of the task"))
    save(tmp_path / "shard.npz")
    save(tmp_path / "sets" / "other.npz", schema=b"another")
    with pytest.raises(DatasetError, match=r"shard\.npz wasn't encoded by the schema of the task.*other\.npz wasn't"):
        sets.fitting(SPECIFICATION, terms)
    own = save(tmp_path / "sets" / "own.npz", schema=b"of the task")
    assert sets.fitting(SPECIFICATION, terms) == own
    assert sets.fitting(SPECIFICATION, BFLN_TERMS) == tmp_path / "shard.npz"


def test_only_a_task_of_the_genesis_takes_data_with_fewer_classes(sets: DatasetFiles, tmp_path: Path) -> None:
    save(tmp_path / "shard.npz", names=DIGITS[:4])
    assert sets.fitting(SPECIFICATION) == tmp_path / "shard.npz"
    with pytest.raises(DatasetError, match="has 4 classes but the task has 10"):
        sets.fitting(SPECIFICATION, BFLN_TERMS)


def test_training_takes_the_data_that_was_registered_although_another_now_comes_first(
    sets: DatasetFiles, tmp_path: Path
) -> None:
    second = save(tmp_path / "sets" / "b.npz")
    commitment = data_commitment(second, SALT)
    first = save(tmp_path / "sets" / "a.npz", labels=(0, 2, 3))
    assert sets.registered(commitment, SALT, SPECIFICATION) == second
    second.unlink()
    with pytest.raises(DatasetError, match="changed or removed"):
        sets.registered(commitment, SALT, SPECIFICATION)
    assert sets.registered(None, SALT, SPECIFICATION) == first


def test_data_that_changes_is_read_anew(sets: DatasetFiles, tmp_path: Path) -> None:
    save(tmp_path / "shard.npz", side=9)
    before = sets.state()
    with pytest.raises(DatasetError):
        sets.fitting(SPECIFICATION)
    save(tmp_path / "shard.npz", labels=(0, 1, 2, 3))
    assert sets.state() != before
    assert sets.fitting(SPECIFICATION) == tmp_path / "shard.npz"
