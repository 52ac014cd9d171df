"""Image files as medical devices write them."""

import io
from typing import Any

import numpy as np
from numpy.typing import NDArray
from PIL import Image
from pydicom import Dataset, FileMetaDataset, uid


def dicom(values: NDArray[Any], syntax: str = uid.ExplicitVRLittleEndian, **header: object) -> bytes:
    dataset = Dataset()
    dataset.file_meta = FileMetaDataset()
    dataset.SOPClassUID, dataset.SOPInstanceUID = uid.CTImageStorage, "1.2.3"
    dataset.set_pixel_data(values, "MONOCHROME2", 8 * values.itemsize, generate_instance_uid=False)
    dataset.file_meta.TransferSyntaxUID = uid.UID(syntax)
    for name, value in header.items():
        setattr(dataset, name, value)
    file = io.BytesIO()
    dataset.save_as(file, enforce_file_format=True)
    return file.getvalue()


def scan(values: object, kind: str = "PNG", dtype: type = np.uint16, **options: Any) -> bytes:
    file = io.BytesIO()
    Image.fromarray(np.array(values, dtype)).save(file, kind, **options)
    return file.getvalue()
