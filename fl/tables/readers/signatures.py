"""Identify a file's format by its first bytes."""

import re

from bflnode.fl.tables.values.table import UnreadableTable

HEAD_BYTES = 1024
"""Enough for every signature."""

_SUPPORTED = {
    "parquet": rb"PAR1(?:[\x00-\x08\x0e-\x1f]|[^\r\n]*\Z)|PAR1.*\x00",
    "workbook": rb"PK\x03\x04|\xd0\xcf\x11\xe0",
    "sav": rb"\$FL[23]",
    "por": rb".{40}ASCII SPSS PORT FILE|.{450,480}SPSSPORT",
    "dta": rb"<stata_dta>|[\x68-\x73][\x01\x02]\x01",
    "sas7bdat": rb"\x00{12}\xc2\xea\x81\x60",
    "xport": rb"HEADER RECORD\*{7}LIB",
}

_EXPORT = "export the table as CSV or Parquet"
_UNPACK = "unpack it first"
_IMAGES = "give a table, or import a folder of images instead"
_UNSUPPORTED = (
    (rb"PARE[^\r\n]{0,3}\x00|PARE\x15", "an encrypted Parquet file", "save it without encryption"),
    (rb"ARROW1\x00|FEA1\x00", "an Arrow or Feather file", _EXPORT),
    (rb"ORC.{0,16}\x00", "an ORC file", _EXPORT),
    (rb"Obj\x01", "an Avro file", _EXPORT),
    (rb"SQLite format 3\x00", "an SQLite database", _EXPORT),
    (rb".{8}DUCK.\x00", "a DuckDB database", _EXPORT),
    (rb"\x00\x01\x00\x00Standard (?:Jet|ACE)", "an Access database", _EXPORT),
    (rb"RD[XA][23]\n|X\n\x00\x00\x00", "an R data file", "save it with write.csv()"),
    (rb"MATLAB [0-9.]+ MAT-file", "a MATLAB file", "save it with writetable()"),
    (rb"\x89HDF|CDF[\x01\x02\x05]", "an HDF5 or NetCDF file", _EXPORT),
    (rb"\x93NUMPY", "a NumPy array", _EXPORT),
    (rb"\x80[\x02-\x05]", "a Python pickle", _EXPORT),
    (rb"\x00{12}\xc2\xea\x81\x63", "a SAS format catalogue", "name the .sas7bdat file beside it"),
    (rb"\*\*COMPRESSED\*\*", "a SAS CPORT file", "convert it to .sas7bdat with PROC CIMPORT"),
    (rb".{8}ENCRYPTEDSAV", "an encrypted SPSS file", "save it without a password"),
    (rb"(?i)(?:\s|%[^\n]*+)*+@relation\s", "an ARFF file", _EXPORT),
    (rb"(?i)(?:\xef\xbb\xbf)?\s*<(?:\?xml|!doctype|html|table)\b", "an XML or HTML document", _EXPORT),
    (rb"%PDF-", "a PDF document", _EXPORT),
    (rb".{128}DICM\x02\x00", "a DICOM image", _IMAGES),
    (rb"\x89PNG|\xff\xd8\xff|GIF8[79]a|II\*\x00|MM\x00\*", "an image", _IMAGES),
    (rb".{257}ustar(?:\x00|  \x00)", "a tar archive", _UNPACK),
    (rb"7z\xbc\xaf", "a 7-Zip archive", _UNPACK),
    (rb"Rar!\x1a", "a RAR archive", _UNPACK),
    (rb"\x28\xb5\x2f\xfd", "a Zstandard file", _UNPACK),
    (rb"\x04\x22\x4d\x18", "an LZ4 file", _UNPACK),
    (rb"\x1f\x8b|BZh[1-9]1AY&SY|\xfd7zXZ", "a doubly compressed file", _UNPACK),
    (rb"version https://git-lfs", "a Git LFS pointer", "fetch the data with `git lfs pull`"),
)


def detect_format(head: bytes) -> str:
    """Return `text`, `parquet`, `workbook`, or pyreadstat's name of a statistics format.

    Raises:
        UnreadableTable: the format is known, but not supported.
    """
    for name, signature in _SUPPORTED.items():
        if re.match(signature, head, re.DOTALL):
            return name
    for signature, name, next_step in _UNSUPPORTED:
        if re.match(signature, head, re.DOTALL):
            raise UnreadableTable(f"is {name}, which cannot be read as a table: {next_step}")
    return "text"
