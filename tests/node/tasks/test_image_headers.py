"""DICOM headers and file names, followed to the stored dataset and to a task's published files."""

import zipfile
from pathlib import Path

import numpy as np

from bflnode.fl.data.manifest import Preprocessing
from bflnode.fl.data.splitting import split_by_key
from bflnode.fl.loaders.datasets import load, load_shard, save_shard
from bflnode.fl.loaders.options import LoadOptions
from bflnode.node.keys.sealing import open_sealed
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import TaskSettings
from tests.fl.images.test_folder import write_tree
from tests.fl.scans import dicom


def export(folder: Path, secret: str) -> Path:
    """Twenty patients with three slices each. The secret changes file names, headers and the window, but no pixel."""
    header = dict.fromkeys(("PatientName", "InstitutionName", "AccessionNumber"), secret)
    files = {
        f"{'ab'[number % 2]}/Miller{number:02}/{secret}{place}": dicom(
            np.full((4, 4), number, np.uint16),
            PatientID=f"{secret}{number}",
            WindowCenter=len(secret),
            WindowWidth=40,
            **header,
        )
        for number in range(20)
        for place in range(3)
    }
    return write_tree(folder / "scans", files)


def test_stored_dataset_has_no_header_field_and_splits_by_patient(tmp_path: Path) -> None:
    options = LoadOptions(preprocessing=Preprocessing(intensity=(0, 255)))
    save_shard(tmp_path / "shard.npz", load("imagefolder", export(tmp_path, "Miller"), options))
    with zipfile.ZipFile(tmp_path / "shard.npz") as archive:
        assert b"miller" not in b"".join(map(archive.read, archive.namelist())).replace(b"\0", b"").lower()
    stored = load_shard(tmp_path / "shard.npz")
    assert stored.unit == "patient"
    for shard in (stored, split_by_key(stored, b"key")):
        assert sorted([*np.unique(shard.train.inputs), *np.unique(shard.test.inputs)]) == list(range(20))


def test_published_samples_do_not_depend_on_headers_or_file_names(tmp_path: Path) -> None:
    settings = TaskSettings.model_validate(
        {"name": "ct", "architecture": "mlp", "rounds": 1, "reward": 10, "pay": "shapley", "intensity": [0, 255]}
        | {"similarity": "prototypes", "probe": "imagefolder:scans", "validation": "imagefolder:scans"}
    )
    published = []
    for secret in ("Miller", "Okonkwo"):
        task = build_draft(settings, export(tmp_path / secret, secret).parent)
        assert task.key is not None
        initial, probe, validation, manifest = task.files
        published.append((initial, probe, open_sealed(validation, task.key), manifest))
    assert published[0] == published[1]
    assert b"Miller" not in b"".join(published[0])
